package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// VerifyOptions configures [Archive.Verify].
type VerifyOptions struct {
	// Full also reads the segments and blobs of all earlier states, in every timeline.
	Full bool
	// Run selects the history to restore, as [Target.Run] does.
	Run string
	// Source, if not nil, is the archived database. The restored transactions that it has not
	// packed are compared with it.
	Source storage.Storage
}

// VerifyReport is the result of a verification.
type VerifyReport struct {
	Run          string      `json:"run"`
	TID          storage.TID `json:"tid"`          // the last restored transaction
	Transactions int64       `json:"transactions"` // restored
	Blobs        int64       `json:"blobs"`        // hashed
	LostBlobs    int64       `json:"lost_blobs"`   // the source had lost them, which is not damage of the archive
	// Recorded reports whether the result was stored in the archive, which needs write access. Only
	// a base with a recorded success lets earlier data expire.
	Recorded bool     `json:"recorded"`
	Problems []string `json:"problems,omitempty"` // the first 100
	// Marked lists the restored transactions whose records or blobs were already damaged in the source. They are not
	// damage of the archive, so they cause no error.
	Marked []storage.TID `json:"marked,omitempty"`
}

const (
	maxProblems     = 100
	maxDueBlobs     = 1024
	maxRecordedKeys = 100_000 // the verification of the next base finds the others
	scratchPrefix   = "archive-verify-"
	incompleteHint  = "the verification is incomplete, and has found no fault in the archive so far; run it again"
)

var errNoRoom = errors.New("not enough free space")

// Verify restores the latest state into a temporary file in [Options.TempDir], checks that file, and
// hashes all its blobs. It reads everything from the store, including the header. If it finds damage,
// the error matches [ErrDamaged], and the report lists the problems.
func (a *Archive) Verify(ctx context.Context, opts VerifyOptions) (VerifyReport, error) {
	fresh, err := a.reopen(ctx)
	if err != nil {
		return VerifyReport{}, err
	}
	v := fresh.newVerifier(opts)
	if err = v.note(v.verifyLatest(ctx)); err == nil && opts.Full {
		err = v.readEverything(ctx)
	}
	if err == nil && v.problems > 0 {
		err = newError(ErrDamaged, "", "found %s, the first: %s", present.Count(v.problems, "problem", "problems"), v.report.Problems[0])
	}
	if err != nil && v.problems == 0 && !errtype.Is[*hintedError](err) {
		err = newError(err, cmp.Or(Hint(err), incompleteHint), "%v", err)
	}
	if err != nil {
		return v.report, fmt.Errorf("verify archive %s: %w", a.Name(), err)
	}
	return v.report, nil
}

type verifier struct {
	a        *Archive
	opts     VerifyOptions
	total    Summary // of point; zero while earlier states are read
	started  time.Time
	point    *Point // the latest state, from one base
	restored bool   // its file has been checked
	stored   *blobListing
	failedAt int64 // the number of hashed blobs at the last failure of the store

	// The comparison with the source.
	ofArchiver     bool        // the caller reports the disputes
	full           bool        // see catalog.needsFullComparison
	unfinished     *comparison // what a full one has left
	unordered      bool        // tids step back, so a transaction may seem to be missing
	unevenlyPacked bool        // a backend has been packed less than the one that was archived (rule K7)
	disputes       []dispute

	mu       sync.Mutex           // guards the fields below and the flags in stored while blobs are hashed
	due      map[blobName]blobUse // blobs to hash next
	report   VerifyReport
	problems int
	badBlobs map[blobName]blobUse
	damaged  map[string]bool // the keys of the problems
}

func (a *Archive) newVerifier(opts VerifyOptions) *verifier {
	return &verifier{a: a, opts: opts, started: time.Now(), due: make(map[blobName]blobUse), badBlobs: make(map[blobName]blobUse),
		damaged: make(map[string]bool)}
}

// choose selects the base from which to restore. Its chain must be complete.
func (v *verifier) choose(h *history, b *base) {
	pieces, reach, _ := h.chain(b)
	v.point, v.report.Run = v.a.newPoint(h, b, pieces, reach), h.head.id
}

// verifyLatest verifies the documents and the newest complete base, even if it has failed before.
func (v *verifier) verifyLatest(ctx context.Context) error {
	p, err := v.a.Resolve(ctx, Target{Run: v.opts.Run})
	if err != nil {
		return err
	}
	if err := v.checkDocuments(ctx, p.history); err != nil {
		return err
	}
	for _, b := range slices.Backward(p.history.bases) {
		if _, reach, gap := p.history.chain(b); gap != nil {
			_ = v.note(describeGap(b, reach, gap))
		} else if reach >= b.from() {
			v.choose(p.history, b)
			break
		}
	}
	if v.point == nil {
		return nil
	}
	// An archiver replaces a missing blob, without the new base that a failure would cause.
	switch err = v.restore(ctx); {
	case errors.Is(err, ErrDamaged), err == nil && len(v.badBlobs) == 0:
		v.report.Recorded = v.record(ctx, err, v.point.base.result) == nil
	case err == nil && slices.ContainsFunc(slices.Collect(maps.Keys(v.badBlobs)), func(name blobName) bool { return v.damaged[name.key()] }):
		v.report.Recorded = v.record(ctx, errors.New("a blob is corrupt"), result{}) == nil
	}
	return err
}

// describeGap returns the problem of a base whose chain ends at reach.
func describeGap(b *base, reach storage.TID, gap error) error {
	if errors.Is(gap, ErrDamaged) { // it names a part
		return gap
	}
	return newError(ErrDamaged, "", "%s: %v after %s", b.prefix, gap, when(reach))
}

// checkDocuments lists the damaged documents and copies of h. A missing copy is none, because
// release 0.3.0 wrote no copies.
func (v *verifier) checkDocuments(ctx context.Context, h *history) error {
	return parallel(ctx, v.a.documentsOf(h), func(ctx context.Context, d *document) (err error) {
		if err = d.damage; err == nil {
			var corrupt []string
			if _, corrupt, err = v.a.inspect(ctx, d); len(corrupt) > 0 {
				err = damaged(corrupt[0], "checksum mismatch")
			}
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		return v.note(err)
	})
}

// record stores the result of the restore next to its base, with the faults of the source that source lists.
func (v *verifier) record(ctx context.Context, damage error, source result) error {
	c := v.point.history.catalog
	r := result{
		Run:       v.point.Run,
		TID:       hexTID(v.point.TID),
		Damaged:   v.damagedKeys(damage),
		Differing: source.Differing,
		Disputed:  source.Disputed,
		Compared:  c.compared(),
		Comparing: c.unfinishedComparison(),
	}
	if v.full && damage == nil {
		r.Compared, r.Comparing = nextRunNumber(c.runs), v.unfinished
	}
	return v.a.recordResult(ctx, v.point.base, r, damage)
}

// damagedKeys returns the object that damage names and the bad blobs, or nothing if damage is nil.
func (v *verifier) damagedKeys(damage error) (keys []string) {
	if key := damagedKey(damage); key != "" {
		keys = append(keys, key)
	}
	for name := range v.badBlobs {
		if damage != nil && len(keys) < maxRecordedKeys {
			keys = append(keys, name.key())
		}
	}
	slices.Sort(keys)
	return keys
}

// recordResult stores the result of a verification of b, which has failed if damage is not nil.
func (a *Archive) recordResult(ctx context.Context, b *base, r result, damage error) error {
	name := "verified"
	if damage != nil {
		name, r.Error = "failed", damage.Error()
	}
	return a.putResult(ctx, b, name, max(storage.TIDFromTime(time.Now()), b.checked+1), r) // the latest result counts
}

func (a *Archive) putResult(ctx context.Context, b *base, name string, at storage.TID, r result) error {
	data, err := encodeJSON(r)
	if err != nil {
		return err
	}
	return a.putBytes(ctx, fmt.Sprintf("%s%s-%v%s", b.prefix, name, at, markerSuffix(data)), data)
}

// note lists err as a problem if it is damage, and otherwise returns it.
func (v *verifier) note(err error) error {
	if !isDamage(err) {
		return err
	}
	if key := damagedKey(err); v.damaged[key] {
		return nil
	} else if key != "" {
		v.damaged[key] = true
	}
	if v.problems++; v.problems <= maxProblems {
		v.report.Problems = append(v.report.Problems, err.Error())
	}
	return nil
}

// restore verifies the point. It returns damage of segments, and collects that of blobs in badBlobs.
// After another error, it can be called again, and skips what it has checked.
func (v *verifier) restore(ctx context.Context) (err error) {
	if !v.restored {
		if err := v.checkFile(ctx); err != nil {
			return err
		}
		if err := v.listBlobs(ctx); err != nil {
			return err
		}
		v.restored = true
	}
	if v.total.Blobs == 0 {
		return nil
	}
	walkErr := v.point.walk(ctx, 0, v.point.TID, false, func(_ *contents, e *entry, _ int64) bool {
		err = v.checkBlobs(ctx, e)
		return err == nil
	})
	if err = cmp.Or(err, walkErr); err != nil {
		return err
	}
	return v.hashDue(ctx)
}

// recheckBlobs reads back the bad blobs after they have been replaced.
func (v *verifier) recheckBlobs(ctx context.Context) error {
	err := parallel(ctx, slices.Collect(maps.Values(v.badBlobs)), func(ctx context.Context, use blobUse) error {
		return v.a.checkBlob(ctx, use.blobRef)
	})
	if errors.Is(err, ErrMissingBlob) {
		return newError(ErrDamaged, "", "%v", err)
	} else if err == nil {
		clear(v.badBlobs)
	}
	return err
}

// checkFile restores the point without its blobs, and checks the file.
func (v *verifier) checkFile(ctx context.Context) error {
	p := v.point
	var withMarkedBlob []storage.TID
	sum, marked, err := p.summarize(ctx, func(tid storage.TID, ref blobRef) bool {
		if ref.Damaged {
			withMarkedBlob = append(withMarkedBlob, tid)
		}
		return true
	})
	if err != nil {
		return err
	}
	v.total = sum
	dir, err := v.a.makeScratch(sum.Bytes)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "Data.fs")
	if err := v.writeFile(ctx, p, path); err != nil {
		return err
	}
	// Unreadable pickles, dangling references and damage marks are faults of the source, not of the archive.
	const kindMarked = "damaged"
	var finding error
	checked := func(done, total int64) { progress.Count(ctx, "checking the restored file", done, total) }
	_, err = filestorage.Check(ctx, path, filestorage.InspectOptions{Opaque: true, Progress: checked, Found: func(f filestorage.Finding) {
		if !f.Warning && f.Kind != kindMarked && finding == nil {
			finding = newError(ErrDamaged, "", "the restored file is damaged: %s", f.Text)
		}
	}})
	if err = cmp.Or(scratchError(err), finding); err == nil {
		v.report.TID, v.report.Transactions, v.report.LostBlobs = p.TID, sum.Transactions, sum.LostBlobs
		v.report.Marked = slices.Compact(slices.Sorted(slices.Values(append(marked, withMarkedBlob...))))
	}
	return err
}

// makeScratch creates a directory with room for a file, without filling a disk that the database
// may be using.
func (a *Archive) makeScratch(bytes int64) (string, error) {
	parent := cmp.Or(a.opts.TempDir, os.TempDir())
	entries, _ := os.ReadDir(parent)
	for _, e := range entries { // left by a crash
		if ok, _ := filepath.Match(scratchPrefix+"*", e.Name()); ok {
			if info, err := os.Stat(filepath.Join(parent, e.Name(), "Data.fs")); err == nil && time.Since(info.ModTime()) > day {
				os.RemoveAll(filepath.Join(parent, e.Name()))
			}
		}
	}
	const hint = "verification restores the database without its blobs into the temporary directory; free space there, or choose another"
	free, disk, err := osfile.DiskSpace(parent)
	if need := bytes + bytes/4 + min(disk/20, bytes); err == nil && free < need {
		return "", newError(errNoRoom, hint, "%s has %s free, and a restore needs %s", parent, plaintext.Size(free), plaintext.Size(need))
	}
	dir, err := os.MkdirTemp(parent, scratchPrefix)
	if errors.Is(err, fs.ErrNotExist) {
		return "", newError(errNoRoom, "create it, mount its disk, or set temp-dir to another directory", "the temporary directory %s does not exist", parent)
	} else if err != nil {
		return "", newError(errNoRoom, "check that this user can write to the temporary directory, or set temp-dir to another", "%v", err)
	}
	return dir, nil
}

// scratchError marks err as local if a system call on the restored file has failed.
func scratchError(err error) error {
	if errtype.Is[syscall.Errno](err) && !readers.IsLocal(err) {
		return tempFileError(err)
	}
	return err
}

// writeFile restores p without its blobs, and compares the result with the source.
func (v *verifier) writeFile(ctx context.Context, p *Point, path string) (err error) {
	file, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync, SaveIndexAfter: -1})
	if err != nil {
		return scratchError(err)
	}
	defer func() { err = errors.Join(err, scratchError(file.Close())) }()
	w := logcopy.NewBatchWriter(file)
	err = v.appendLog(ctx, w, p)
	err = cmp.Or(err, scratchError(w.Wait(ctx)))
	if err != nil || v.opts.Source == nil {
		return err
	}
	return v.compareLogs(ctx, file)
}

// appendLog appends the transactions of p to an empty file.
func (v *verifier) appendLog(ctx context.Context, w *logcopy.Writer, p *Point) error {
	var last storage.TID
	var count int64
	for txn, err := range p.Iterate(ctx, 0, p.TID) {
		if err != nil {
			return err
		}
		v.unordered = v.unordered || txn.StepsBack
		if _, err := w.Append(ctx, compare.WithoutBlobs(txn), last); err != nil {
			return scratchError(err)
		}
		last = txn.TID
		count++
		progress.Count(ctx, "restoring transactions", count, v.total.Transactions)
	}
	return nil
}

// listBlobs updates the listing, which is all that a verification holds for each intact blob.
func (v *verifier) listBlobs(ctx context.Context) error {
	stored, err := v.a.listBlobs(ctx, blobPrefix, time.Time{})
	if err != nil {
		return err
	}
	for blob := range stored.all() {
		if before := v.stored.find(blob.name); before != nil && before.is(blobHashed) {
			blob.mark(blobHashed)
		}
	}
	v.stored = stored
	return nil
}

// checkBlobs schedules those blobs of e that have not been hashed. The caller must end with hashDue.
func (v *verifier) checkBlobs(ctx context.Context, e *entry) error {
	for _, ref := range e.Blobs {
		name, use := ref.name(), blobUse{ref, e.TID}
		if _, bad := v.badBlobs[name]; bad {
			v.badBlobs[name] = use // the latest use is the least likely to be packed
		} else if blob := v.stored.find(name); ref.Key != "" && (blob == nil || !blob.is(blobHashed)) {
			v.due[name] = use
		}
	}
	if len(v.due) < maxDueBlobs {
		return nil
	}
	return v.hashDue(ctx)
}

// hashDue hashes the scheduled blobs. A failure of the store ends it only if no blob has been hashed since
// the previous one: among a million requests, some always fail.
func (v *verifier) hashDue(ctx context.Context) error {
	defer clear(v.due)
	for {
		err := v.tryHashDue(ctx)
		if err == nil || ctx.Err() != nil || v.report.Blobs == v.failedAt {
			return err
		}
		v.failedAt = v.report.Blobs
	}
}

// tryHashDue removes the blobs that it has hashed from the schedule.
func (v *verifier) tryHashDue(ctx context.Context) error {
	return parallel(ctx, slices.Collect(maps.Values(v.due)), func(ctx context.Context, use blobUse) error {
		err := v.a.checkBlob(ctx, use.blobRef)
		if err != nil && !isDamage(err) {
			return err
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		delete(v.due, use.name())
		v.report.Blobs++
		if err != nil {
			v.badBlobs[use.name()] = use
		} else if blob := v.stored.find(use.name()); blob != nil {
			blob.mark(blobHashed)
		}
		progress.Count(ctx, "hashing blobs", v.report.Blobs, v.total.Blobs)
		return v.note(err)
	})
}

// readEverything reads all documents, segments and blobs of all timelines, and continues after damage.
func (v *verifier) readEverything(ctx context.Context) error {
	sv, err := v.a.survey(ctx)
	if err != nil {
		return err
	}
	for _, r := range sv.runs {
		_ = v.note(r.document.damage)
	}
	segments := make(map[string]segment)
	for _, h := range sv.timelines {
		if err := v.checkDocuments(ctx, h); err != nil {
			return err
		}
		for _, p := range h.log {
			segments[p.segment.Key] = p.segment
		}
		for _, b := range h.bases {
			if _, reach, gap := h.chain(b); gap != nil {
				_ = v.note(describeGap(b, reach, gap))
			}
			for _, s := range b.segments() {
				segments[s.Key] = s
			}
		}
	}
	if err := v.listBlobs(ctx); err != nil {
		return err
	}
	sorted := slices.SortedFunc(maps.Values(segments), func(a, b segment) int { return cmp.Compare(a.Key, b.Key) })
	v.total = Summary{}
	var count int64
	visit := func(e *entry) error {
		count++
		progress.Count(ctx, "reading earlier transactions", count, 0)
		return v.checkBlobs(ctx, e)
	}
	// A segment that no longer exists has been merged or has expired since the listing.
	if err := v.a.scan(ctx, sorted, true, func(err error) { _ = v.note(err) }, visit); err != nil {
		return err
	}
	if err := v.hashDue(ctx); err != nil {
		return err
	}
	v.recordEarlier(ctx, sv)
	return nil
}

// recordEarlier records the corrupt segments next to each base that needs one, if the store allows it.
func (v *verifier) recordEarlier(ctx context.Context, sv *survey) {
	for _, h := range sv.timelines {
		for _, b := range h.bases {
			pieces, reach, _ := h.chain(b)
			i := slices.IndexFunc(pieces, func(p piece) bool { return v.damaged[p.segment.Key] })
			if i < 0 {
				continue
			}
			damage := damaged(pieces[i].segment.Key, "it is corrupt")
			if keys := v.damagedKeys(damage); !slices.Equal(keys, b.result.Damaged) {
				_ = v.a.recordResult(ctx, b, result{TID: hexTID(reach), Damaged: keys}, damage)
			}
		}
	}
}
