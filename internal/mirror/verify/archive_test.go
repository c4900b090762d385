package verify_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// fakeArchive has the same contents for every blob.
type fakeArchive struct {
	content         string
	unconfirmed     bool
	list            func() error              // if set, called when the blobs are listed
	open            func() (io.Reader, error) // if set, replaces the contents
	lists, rechecks atomic.Int32
}

func (a *fakeArchive) Compare(_ storage.OID, _ storage.TID, sum [sha256.Size]byte) (archived, equal bool) {
	return a.content != "", a.content != "" && sum == sha256.Sum256([]byte(a.content))
}

func (a *fakeArchive) Confirmed(storage.OID, storage.TID) bool { return !a.unconfirmed }

func (a *fakeArchive) OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error) {
	if a.open != nil {
		r, err := a.open()
		return io.NopCloser(r), err
	}
	return io.NopCloser(strings.NewReader(a.content)), nil
}

// addArchive adds an archive. They are named 1, 2, and so on.
func (m *fakeMirror) addArchive(content string) *fakeArchive {
	a := &fakeArchive{content: content}
	m.archives = append(m.archives, verify.Archive{
		Name:    fmt.Sprint(len(m.archives) + 1),
		Recheck: func() { a.rechecks.Add(1) },
		Blobs: func(context.Context) (verify.ArchivedBlobs, error) {
			if a.lists.Add(1); a.list != nil {
				return a, a.list()
			}
			return a, nil
		},
	})
	return a
}

// commitBlobs commits a blob, and then gives it the listed contents on the replicas.
func (m *fakeMirror) commitBlobs(oid storage.OID, contents ...string) storage.TID {
	m.t.Helper()
	tid := m.commit(oid, "", "good")
	for i, content := range contents {
		m.setBlob(i, oid, tid, content)
	}
	return tid
}

// Without rule V14: An archive that copied a damaged blob destroys the intact copies.
func TestArchiveVotesOnBlobs(t *testing.T) {
	t.Parallel()
	report, repair := verify.Options{Blobs: true}, verify.Options{Blobs: true, Repair: true}
	keepAll := verify.Options{Blobs: true, Repair: true, KeepAll: true}
	const lost, restored = "a: blob missing|b: blob missing", "a: blob missing, wrong, repaired|b: blob missing, wrong, repaired"
	const both, allDiffer = "a: record differs|b: record differs", "a: backup differs|b: backup differs|c: backup differs|d: backup differs"
	for name, c := range map[string]struct {
		opts verify.Options
		// These are lists with the separator |. An empty after means that nothing changes.
		archives, before, after, findings string
		text                              string // part of the first finding
	}{
		"intact":                     {repair, "good", "good|good", "", "", ""},
		"not archived":               {repair, "", "good|evil", "", "a: record differs|b: record differs", "no copy of the blob has a majority"},
		"lost and not archived":      {repair, "", "|", "", lost, "can only be restored from a backup"},
		"lost":                       {repair, "good", "|", "good|good", restored, "restored from backup 1"},
		"lost, without Blobs":        {verify.Options{Repair: true}, "|good", "|", "good|good", restored, "restored from backup 2"},
		"lost, without Repair":       {verify.Options{}, "good", "|", "", lost, "backup 1 has it"},
		"lost, with KeepAll":         {keepAll, "good", "|", "", lost, "backup 1 has it"},
		"lost, archives disagree":    {repair, "good|evil", "|", "", lost, "the backups have different copies"},
		"rot":                        {repair, "good", "evil|good", "good|good", "a: record differs, wrong, repaired", "from backend b and backup 1"},
		"rot, without Repair":        {report, "good", "evil|good", "", "a: record differs", "run verify with repair"},
		"rot, with KeepAll":          {keepAll, "good", "evil|good", "", "a: record differs", "run verify with repair"},
		"rot, archives disagree":     {repair, "good|evil", "evil|good", "", "a: record differs|b: record differs", ""},
		"rot and loss":               {repair, "good", "evil||good", "good|good|good", "a: record differs, wrong, repaired|b: blob missing, wrong, repaired", ""},
		"KeepAll restores no file":   {keepAll, "good", "good|good|good|evil|", "", "d: record differs, wrong|e: blob missing, wrong", ""},
		"three different copies":     {repair, "good", "evil|good|ugly", "good|good|good", "a: record differs, wrong, repaired|c: record differs, wrong, repaired", ""},
		"archive matches no replica": {repair, "evil", "good|good", "", "a: backup differs|b: backup differs", "backup 1 has other contents"},
		"one of two archives does":   {repair, "good|evil", "good|good", "", "a: backup differs|b: backup differs", "backup 2 has other contents"},
		"single replica":             {repair, "evil|evil", "good", "", "a: backup differs|a: backup differs", ""},
		"two against two":            {repair, "good", "evil|evil|good", "", "a: record differs|b: record differs|c: record differs", "agrees with a minority"},
		"tie, without Repair":        {report, "good", "evil|evil|good", "", "a: record differs|b: record differs|c: record differs", "agrees with a minority"},
		"two are never overruled":    {repair, "good", "evil|evil|good|good", "", "a: record differs|b: record differs|c: record differs|d: record differs", ""},
		"three against two": {repair, "evil", "good|good|good|evil", "good|good|good|good",
			"d: record differs, wrong, repaired|" + allDiffer, "from the majority"},

		"cut":                 {repair, "", "go|good", "good|good", "a: record differs, wrong, repaired", "is a cut form of that copy"},
		"cut, without Repair": {report, "", "go|good", "", "a: record differs", "run verify with repair"},
		"cut minority":        {report, "", "go|good|good", "", "a: record differs", "run verify with repair"},
		"cut and missing": {repair, "", "go||good", "good|good|good",
			"a: record differs, wrong, repaired|b: blob missing, wrong, repaired", ""},
		"cut, also in the archive": {repair, "go", "go|good", "", both,
			"on a and backup 1 has 2 bytes; the copy on b has 2 more bytes after the same 2"},
		"cut majority":             {repair, "", "go|go|good", "", both + "|c: record differs", "only the beginning of another"},
		"cut majority is no proof": {report, "", "go|go|good", "", both + "|c: record differs", "only the beginning of another"},
		"cut, and two others":      {repair, "", "go|good|goof", "", both + "|c: record differs", "no copy of the blob has a majority"},
		"cut everywhere":           {repair, "good", "go|go", "", "a: backup differs|b: backup differs", "is cut short after 2 of 4 bytes"},
		"padded":                   {repair, "", "good|good\x00", "", both, "padded with zeros from 4 to 5 bytes"},
		"padded, with an archive":  {repair, "good", "good|good\x00", "good|good", "b: record differs, wrong, repaired", "and backup 1"},
		"longer, but rewritten":    {repair, "", "good|not good", "", both, "with 8 bytes instead of 4"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			before, after := strings.Split(c.before, "|"), strings.Split(c.after, "|")
			if c.after == "" {
				after = before
			}
			m := newMirror(t, len(before))
			for content := range strings.SplitSeq(c.archives, "|") {
				m.addArchive(content)
			}
			tid := m.commitBlobs(1, before...)
			got := m.run(c.opts)
			wantFindings(t, got, strings.FieldsFunc(c.findings, func(r rune) bool { return r == '|' })...)
			if len(got.Listed) > 0 && !strings.Contains(got.Listed[0].String(), c.text) {
				t.Errorf("the finding %q lacks %q", got.Listed[0], c.text)
			}
			if want := int64(strings.Count(c.findings, "backup differs")); got.Archives.Findings != want {
				t.Errorf("got %d findings about archives, want %d", got.Archives.Findings, want)
			}
			if want := int64(strings.Count(c.text, "has it")); got.Archives.Restorable != want {
				t.Errorf("got %d restorable blobs, want %d", got.Archives.Restorable, want)
			}
			if recorded := m.lost != nil; recorded != (c.findings == lost) {
				t.Errorf("lost blobs on record: %v", m.lost)
			}
			m.wantBlobs(1, tid, after...)
			wantStrings(t, "degraded or damaged", slices.Concat(got.Degraded, m.damaged))
		})
	}
}

func TestCopyThatTheArchiveOutvotesIsKept(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 2)
	m.addArchive("evil")
	m.commitBlobs(1, "evil", "good")
	m.run(verify.Options{Blobs: true, Repair: true})
	saved, _ := filepath.Glob(filepath.Join(m.all[1].dir, "blobs", "damaged", "*"))
	if len(saved) != 1 {
		t.Fatalf("got the saved files %q", saved)
	}
	if content, err := os.ReadFile(saved[0]); string(content) != "good" {
		t.Errorf("the saved file holds %q (%v)", content, err)
	}
}

func TestUnconfirmedArchivedBlobHasNoVote(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 2)
	m.addArchive("evil").unconfirmed = true
	tid := m.commitBlobs(1, "evil", "good")
	m.run(verify.Options{Blobs: true, Repair: true})
	m.wantBlobs(1, tid, "evil", "good")
}

func TestArchiveAloneOverwritesNothing(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 2)
	m.addArchive("good")
	tid := m.commitBlobs(1, "good", "evil")
	m.all[1].Inject(storagetest.Fault{Call: storagetest.CallStageBlob, Kind: storagetest.Observe, Hook: func() { m.remove("a") }})
	wantFindings(t, m.run(verify.Options{Blobs: true, Repair: true}), "b: record differs")
	m.wantBlobs(1, tid, "good", "evil")
}

func TestRestoreKeepsAFileThatHasAppeared(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 2)
	m.addArchive("good")
	tid := m.commitBlobs(1, "", "")
	m.all[1].Inject(storagetest.Fault{Call: storagetest.CallStageBlob, Kind: storagetest.Observe, Hook: func() { m.setBlob(1, 1, tid, "late") }})
	wantFindings(t, m.run(verify.Options{Repair: true}), "a: blob missing, wrong, repaired", "b: blob missing")
	m.wantBlobs(1, tid, "good", "late")
	wantStrings(t, "damaged", m.damaged)
}

func TestArchiveIsListedOnceAndOnlyIfNeeded(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 2)
	a := m.addArchive("good")
	m.commitBlobs(1)
	m.commitBlobs(2)
	m.run(verify.Options{Repair: true})
	m.run(verify.Options{Blobs: true})
	if a.lists.Load() != 1 || a.rechecks.Load() != 2 {
		t.Errorf("got %d listings and %d rechecks", a.lists.Load(), a.rechecks.Load())
	}
}

func TestFailingArchiveHarmsNoReplica(t *testing.T) {
	t.Parallel()
	broken := errors.New("broken")
	for name, fail := range map[string]func(a *fakeArchive, hang func() error){
		"listing fails":  func(a *fakeArchive, _ func() error) { a.list = func() error { return broken } },
		"listing hangs":  func(a *fakeArchive, hang func() error) { a.list = hang },
		"download hangs": func(a *fakeArchive, hang func() error) { a.open = func() (io.Reader, error) { return nil, hang() } },
		"download fails slowly": func(a *fakeArchive, _ func() error) {
			a.open = func() (io.Reader, error) { <-time.After(4 * time.Minute); return nil, broken }
		},
		"download breaks off": func(a *fakeArchive, _ func() error) {
			a.open = func() (io.Reader, error) {
				return io.MultiReader(strings.NewReader("go"), iotest.ErrReader(broken)), nil
			}
		},
		"download is wrong": func(a *fakeArchive, _ func() error) {
			a.open = func() (io.Reader, error) { return strings.NewReader("evil"), nil }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				m := newMirror(t, 2)
				fail(m.addArchive("good"), func() error { <-t.Context().Done(); return broken })
				var tid storage.TID
				for oid := range storage.OID(5) {
					tid = m.commitBlobs(oid, "", "")
				}
				began := time.Now()
				got := m.run(verify.Options{Blobs: true, Repair: true})
				if got.LostBlobs.Count != 5 || got.Archives.Unread["1"] == "" || time.Since(began) > 12*m.ReadTimeout() {
					t.Errorf("got after %v: %+v", time.Since(began), got)
				}
				m.wantBlobs(4, tid, "", "")
				wantStrings(t, "degraded or damaged", slices.Concat(got.Degraded, m.damaged))

				m.addArchive("good")
				m.run(verify.Options{Repair: true})
				m.wantBlobs(4, tid, "good", "good")
			})
		})
	}
}
