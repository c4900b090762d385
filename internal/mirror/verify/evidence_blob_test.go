package verify_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func scriptedBlobs() *verify.BlobList {
	return new(verify.BlobList).Append(compare.BlobID{OID: scriptedOID, TID: scriptedTID})
}

// fillKnownBlobs leaves no room for a further damaged blob of backend a.
func (m *scriptedMirror) fillKnownBlobs() {
	for oid := range storage.OID(damage.MaxPlaces) {
		m.known.Add(damage.Entry{Backend: "a", Place: damage.Place{Kind: damage.Blob, OID: oid}})
	}
}

func TestBlobIsOverwrittenOnlyOnEvidence(t *testing.T) {
	runScripted(t, verify.Options{Blobs: true, Repair: true}, nil, []scriptedCase{
		{"majority", "blob=good | blob=good | blob=evil", "blob=good | blob=good | blob=good"},
		{"damaged majority", "blob=evil lost | blob=evil | blob=good", "blob=evil damaged reported | blob=evil reported | blob=good reported"},
		{"unconfirmed majority", "blob=good | blob=evil unconfirmed | blob=evil unconfirmed",
			"blob=good reported | blob=evil reported | blob=evil reported"},
		{"file that a person may have replaced", "blob=mine undecided | blob=good | blob=good",
			"blob=mine damaged degraded | blob=good | blob=good"},
		{"file that waits for a copy which fits its sums", "blob=evil withheld | blob=ugly", "blob=evil reported | blob=ugly"},
		{"voter that has left", "blob=good | blob=good leaves | blob=evil", "blob=good | blob=good | blob=evil reported"},
		{"voter whose file changes", "blob=good | blob=good changes | blob=evil", "blob=good | blob=good | blob=evil reported"},
		{"source whose file changes", "blob=good changes | blob=good | blob=good | blob=good | blob=evil",
			"blob=good | blob=good | blob=good | blob=good | blob=evil reported"},
		{"target that has left", "blob=good | blob=good | blob=evil leaves", "blob=good | blob=good | blob=evil reported"},

		{"longer copy", "blob=go | blob=good", "blob=good | blob=good"},
		{"longer copy that is damaged", "blob=go | blob=good lost", "blob=go reported | blob=good damaged reported"},
		{"longer copy on a server, against sums", "blob=go summed | blob=good plain", "blob=go reported | blob=good reported"},
		{"longer copy on a server, against failed sums", "blob=go summed lost | blob=good plain", "blob=good | blob=good"},
		{"longer copy on a server, against no sums", "blob=go | blob=good plain", "blob=good | blob=good"},
		{"longer copy in a file, against sums", "blob=go summed | blob=good", "blob=good | blob=good"},
		{"longer copy after a replica has joined", "blob=go | blob=good | blob=go joins", "blob=go reported | blob=good | blob=go"},
		{"longer copy that loses a voter", "blob=go | blob=go | blob=good | blob=good leaves",
			"blob=go reported | blob=go reported | blob=good | blob=good"},

		{"missing file", "blob=good | blob=", "blob=good | blob=good"},
		{"missing file that was set aside", "blob= setaside", "blob=good"},
		{"missing file while a backend is absent", "blob=evil | blob= | blob=good absent", "blob=evil | blob= reported | blob=good"},
		{"missing file after a replica has joined", "blob=evil | blob= | blob=good joins", "blob=evil | blob= reported | blob=good"},
		{"missing file that loses a voter", "blob=good | blob=good changes | blob=", "blob=good | blob=good | blob= reported"},
		{"missing file whose source is damaged", "blob=evil lost | blob=", "blob=evil damaged reported | blob=evil reported"},
		{"damaged file that was not accepted", "blob=evil lost", "blob=evil damaged reported"},
	})
}

func TestDamagedBlobWinsNoVoteIfTheListOfDamageIsFull(t *testing.T) {
	runScripted(t, verify.Options{Blobs: true, Repair: true}, (*scriptedMirror).fillKnownBlobs, []scriptedCase{
		{"longer copy", "blob=goodies lost | blob=good", "blob=goodies damaged reported | blob=good reported"},
	})
}

func TestBlobIsAcceptedOnlyIfNoBetterCopyCanExist(t *testing.T) {
	runScripted(t, verify.Options{Blobs: true, Repair: true, AcceptDamage: true}, nil, []scriptedCase{
		{"equal copies", "blob=evil lost | blob=evil lost", "blob=evil | blob=evil"},
		{"copies that differ", "blob=evil lost | blob=ugly lost", "blob=evil damaged reported | blob=ugly damaged reported"},
		{"absent backend", "blob=evil lost | blob=good absent", "blob=evil damaged reported | blob=good"},
		{"postponed repair", "blob=evil postponed", "blob=evil damaged reported"},
		{"backend that has left", "blob=evil lost | blob=evil lost leaves", "blob=evil | blob=evil damaged reported"},
		{"followers", "blob=evil lost | blob=evil lost follows | blob=ugly lost follows", "blob=evil | blob=evil | blob=ugly damaged"},
	})
}

func TestBlobIsNotAcceptedWhileAnArchiveFails(t *testing.T) {
	prepare := func(m *scriptedMirror) { m.addArchive("good").list = func() error { return storagetest.ErrInjected } }
	runScripted(t, verify.Options{Blobs: true, Repair: true, AcceptDamage: true}, prepare, []scriptedCase{
		{"listing", "blob=evil lost", "blob=evil damaged reported"},
	})
}

// acceptingArchive replaces its contents with those of replica a.
type acceptingArchive struct {
	*fakeArchive
	blobaccept.Acceptor
}

func TestArchiveGivesUpItsBlobOnlyForAcceptedContents(t *testing.T) {
	t.Parallel()
	accept := verify.Options{Blobs: true, Repair: true, AcceptDamage: true}
	for name, c := range map[string]struct {
		opts       verify.Options
		script     string
		isListFull bool
		want       string
	}{
		"accepted":                  {accept, "blob=mine | blob=mine", false, "mine"},
		"only a repair":             {verify.Options{Blobs: true, Repair: true}, "blob=mine | blob=mine", false, "good"},
		"copies that differ":        {accept, "blob=mine | blob=ugly", false, "good"},
		"absent backend":            {accept, "blob=mine | blob=good absent", false, "good"},
		"sums that are not renewed": {accept, "blob=mine | blob=mine lost leaves", false, "good"},
		"damage that is not listed": {accept, "blob=evil lost", true, "good"},
	} {
		m := newScripted(t, c.script)
		a := acceptingArchive{fakeArchive: m.addArchive("good")}
		a.Acceptor = blobaccept.NewAcceptor(func(context.Context, []blobaccept.Blob) error {
			a.content = m.replicas[0].blob
			return nil
		}, nil)
		m.archives[0].Blobs = func(context.Context) (verify.ArchivedBlobs, error) { return a, nil }
		if c.isListFull {
			m.fillKnownBlobs()
		}
		if m.run(c.opts); a.content != c.want {
			t.Errorf("%s: the archive has %q, want %q", name, a.content, c.want)
		}
	}
}

func TestLostBlobIsRestoredFromTheCurrentGeneration(t *testing.T) {
	t.Parallel()
	m := newScripted(t, "blob=")
	earlier := struct {
		*fakeArchive
		generations.Ages
	}{m.addArchive("past"), generations.AgesBy(func(storage.OID, storage.TID) bool { return true })}
	m.archives[0].Blobs = func(context.Context) (verify.ArchivedBlobs, error) { return earlier, nil }
	m.addArchive("good")
	m.wantOutcome(m.run(verify.Options{Repair: true}), "blob=good")
}

func TestRestoredBlobIsNoCopyThatAClientWouldBeRefused(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		end  heal.DamagedBlobError
		want string
	}{
		"no intact copy":        {heal.DamagedBlobError{}, "evil"},
		"postponed repair":      {heal.DamagedBlobError{Postponed: true}, ""},
		"zeros for bad sectors": {heal.DamagedBlobError{Padded: true}, ""},
	} {
		target := newScripted(t, "blob=").replicas[0] // it cannot keep the sums of the source
		_, err := verify.RestoreBlob(t.Context(), target, scriptedBlobs().First[0], func() (io.ReadCloser, error) {
			return io.NopCloser(io.MultiReader(strings.NewReader("evil"), iotest.ErrReader(&c.end))), nil
		})
		if target.blob != c.want || errors.Is(err, &c.end) != (c.want == "") {
			t.Errorf("%s: the target has %q, want %q; error: %v", name, target.blob, c.want, err)
		}
	}
}

func TestLateBlobIsCopiedOnlyFromSettledFilesThatAgree(t *testing.T) {
	t.Parallel()
	for before, after := range map[string]string{
		"blob=good | blob=good | blob=": "blob=good | blob=good | blob=good",
		"blob=evil | blob=good | blob=": "blob=evil | blob=good | blob=",
		"blob=go changes | blob=":       "blob=go | blob=",
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newScripted(t, before)
			m.lost = scriptedBlobs()
			m.retryFor(time.Minute, func() {})
			m.wantOutcome(verify.Report{}, after)
			if (m.lost != nil) != strings.HasSuffix(after, "=") {
				t.Errorf("%s: blobs on record: %v", before, m.lost)
			}
		})
	}
}

func TestLostBlobStaysOnRecordWhileABackendMayLackIt(t *testing.T) {
	t.Parallel()
	for script, stays := range map[string]bool{
		"blob=good | blob=good":         false,
		"blob=good | blob= absent":      true,
		"blob=good | blob= broken":      true,
		"blob=good | blob= plain":       true,
		"blob=good broken":              true,
		"blob= plain | blob= plain":     true,
		"blob=evil | blob=good | blob=": true,
	} {
		for name, check := range map[string]func(*scriptedMirror){
			"verification":            func(m *scriptedMirror) { m.run(verify.Options{}) },
			"verification with blobs": func(m *scriptedMirror) { m.run(verify.Options{Blobs: true}) },
			"background check":        func(m *scriptedMirror) { m.retryFor(time.Minute, func() {}) },
		} {
			synctest.Test(t, func(t *testing.T) {
				m := newScripted(t, script)
				m.lost = scriptedBlobs()
				m.AddPartialBlobs(m.lost)
				if check(m); (m.lost != nil) != stays {
					t.Errorf("%s of %s: blobs on record: %v", name, script, m.lost)
				}
			})
		}
	}
}

func TestLostBlobStaysOnRecordIfAVerificationCannotSeeFiles(t *testing.T) {
	t.Parallel()
	m := newScripted(t, "blob= plain | blob= plain")
	m.lost = scriptedBlobs()
	if m.run(verify.Options{}); m.lost == nil {
		t.Error("the blob is no longer on record")
	}
}

func TestLastCopyOfABlobIsAssumedWhereNothingDisprovesIt(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]bool{ // the first backend leaves
		"blob=good | blob=good":        false,
		"blob=good | -":                false, // a pack has removed the record
		"blob=good | blob=":            true,
		"blob=good broken | blob=":     true,
		"blob=good | blob=good broken": true,
		"blob=good | blob= corrupt":    true,
	} {
		m := newScripted(t, script)
		m.AddPartialBlobs(scriptedBlobs())
		if _, got := m.LastCopy(t.Context(), m.replicas[0], []verify.Replica{m.replicas[1]}); got != want {
			t.Errorf("%s: got %v", script, got)
		}
	}
	if !newScripted(t, "blob=good broken").MayHaveBlob(t.Context(), scriptedBlobs().First[0]) {
		t.Error("a backend that cannot be asked is taken to lack the blob")
	}
}

func TestAbsentBackendIsStillKnownToHaveTheLastCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newScripted(t, "blob=good absent | blob=")
		m.AddPartialBlobs(scriptedBlobs())
		m.retryFor(time.Minute, func() {})
		if _, found := m.LastCopy(t.Context(), nil, []verify.Replica{m.replicas[1]}); !found {
			t.Error("the backend could be removed")
		}
	})
}
