package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/logcopy"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// VerifyOptions configures [Archive.Verify].
type VerifyOptions struct {
	// Full also reads every other segment of every timeline, and hashes every blob.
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
}

const (
	maxProblems   = 100
	maxDueBlobs   = 1024
	scratchPrefix = "archive-verify-"
)

var errNoRoom = errors.New("not enough free space")

// Verify restores the latest state into a temporary file in [Options.TempDir] and checks that file.
// It checks that all its blobs are present, and hashes an eighth of them, which changes weekly. If
// it finds damage, the error matches [ErrDamaged], and the report lists the problems.
func (a *Archive) Verify(ctx context.Context, opts VerifyOptions) (VerifyReport, error) {
	v := a.newVerifier(opts)
	p, err := a.Resolve(ctx, Target{Run: opts.Run})
	if err == nil {
		err = v.restore(ctx, p)
		// An archiver replaces a missing blob, without the new base that a failure would cause.
		switch {
		case errors.Is(err, ErrDamaged), err == nil && len(v.badBlobs) == 0:
			v.report.Recorded = a.recordVerification(ctx, p, err) == nil
		case err == nil && v.corruptBlob:
			v.report.Recorded = a.recordVerification(ctx, p, errors.New("a blob is corrupt")) == nil
		}
	}
	if err = v.note(err); err == nil && opts.Full {
		err = v.readEverything(ctx)
	}
	if err == nil && v.problems > 0 {
		err = newError(ErrDamaged, "", "found %d problems, the first: %s", v.problems, v.report.Problems[0])
	}
	if err != nil {
		return v.report, fmt.Errorf("verify archive %s: %w", a.Name(), err)
	}
	return v.report, nil
}

// recordVerification stores the result of restoring p next to its base.
func (a *Archive) recordVerification(ctx context.Context, p *Point, damage error) error {
	result := struct {
		TID   hexTID `json:"tid"`
		Error string `json:"error,omitempty"`
	}{TID: hexTID(p.TID)}
	name := "verified"
	if damage != nil {
		name, result.Error = "failed", damage.Error()
	}
	at := max(storage.TIDFromTime(time.Now()), p.base.checked+1) // the latest result counts
	return a.putJSON(ctx, fmt.Sprintf("%s%s-%v-%s.json", p.base.prefix, name, at, randomName()[:8]), result)
}

type verifier struct {
	a      *Archive
	opts   VerifyOptions
	stored blobListing
	due    map[blobName]blobUse // blobs to hash next

	mu          sync.Mutex // guards the fields below while blobs are hashed
	report      VerifyReport
	problems    int
	badBlobs    map[blobName]blobUse
	corruptBlob bool
}

func (a *Archive) newVerifier(opts VerifyOptions) *verifier {
	return &verifier{a: a, opts: opts, due: make(map[blobName]blobUse), badBlobs: make(map[blobName]blobUse)}
}

// note lists err as a problem if it is damage, and otherwise returns it.
func (v *verifier) note(err error) error {
	if !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrMissingBlob) {
		return err
	}
	if v.problems++; v.problems <= maxProblems {
		v.report.Problems = append(v.report.Problems, err.Error())
	}
	return nil
}

// restore verifies p. It returns damage of segments, and collects that of blobs in badBlobs.
func (v *verifier) restore(ctx context.Context, p *Point) (err error) {
	v.report.Run = p.Run
	sum, err := p.summarize(ctx, func(storage.TID, blobRef) bool { return true })
	if err != nil {
		return err
	}
	dir, err := v.a.makeScratch(sum.Bytes)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "Data.fs")
	if err := v.writeFile(ctx, p, path); err != nil {
		return err
	}
	// Unreadable pickles and dangling references would be faults of the source, not of the archive.
	var finding error
	_, err = filestorage.Check(ctx, path, filestorage.InspectOptions{Opaque: true, Found: func(f filestorage.Finding) {
		if !f.Warning && finding == nil {
			finding = newError(ErrDamaged, "", "the restored file is damaged: %s", f.Text)
		}
	}})
	if err = cmp.Or(err, finding); err != nil {
		return err
	}
	v.report.TID, v.report.Transactions, v.report.LostBlobs = p.TID, sum.Transactions, sum.LostBlobs
	if err := v.listBlobs(ctx); err != nil || sum.Blobs == 0 {
		return err
	}
	walkErr := p.walk(ctx, 0, p.TID, false, func(_ *contents, e *entry, _ int64) bool {
		err = v.checkBlobs(ctx, e)
		return err == nil
	})
	if err = cmp.Or(err, walkErr); err != nil {
		return err
	}
	return v.hashDue(ctx)
}

// makeScratch creates a directory with room for a file, without filling a disk that the database
// may be using.
func (a *Archive) makeScratch(bytes int64) (string, error) {
	parent := cmp.Or(a.tempDir, os.TempDir())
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

// writeFile restores p without its blobs, and compares the result with the source.
func (v *verifier) writeFile(ctx context.Context, p *Point, path string) (err error) {
	file, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync, SaveIndexAfter: -1})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	w := logcopy.NewWriter(file, false)
	for txn, err := range p.Iterate(ctx, 0, p.TID) {
		var last storage.TID
		if err == nil {
			last, err = file.LastTID(ctx)
		}
		if err == nil {
			_, err = w.Append(ctx, compare.WithoutBlobs(txn), last)
		}
		if err != nil {
			return err
		}
	}
	if v.opts.Source == nil {
		return nil
	}
	return compareLogs(ctx, file, v.opts.Source, p)
}

// compareLogs compares the transactions of p that neither side has packed.
func compareLogs(ctx context.Context, restored, source storage.Storage, p *Point) error {
	horizon, err := compare.PackHorizon(ctx, source)
	if err != nil {
		return err
	}
	from := max(horizon, p.Horizon) + 1
	if horizon != 0 { // the pack may also have dropped the transactions that followed the horizon
		next, _, err := compare.FirstFrom(ctx, source, horizon+1, storage.MaxTID)
		if err != nil || next == 0 {
			return err
		}
		from = max(from, next)
	}
	got := compare.NewCursor(ctx, restored.Iterate(ctx, from, p.TID), nil)
	defer got.Close()
	want := compare.NewCursor(ctx, verifiedLog(ctx, source, from, p.TID), compare.WithoutBlobs)
	defer want.Close()
	for {
		g, more, err1 := got.Next()
		w, _, err2 := want.Next()
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		if g.Digest == w.Digest && !more {
			return nil
		} else if g.Digest == w.Digest {
			continue
		}
		tid := min(cmp.Or(g.TID, w.TID), cmp.Or(w.TID, g.TID))
		if next, packed, err := compare.FirstFrom(ctx, source, tid, storage.MaxTID); err != nil || packed || next == 0 {
			return cmp.Or(err, fmt.Errorf("%s was packed or truncated during the comparison", source.Name()))
		}
		return newError(ErrDamaged, "", "the restored log differs from %s at %s", source.Name(), when(tid))
	}
}

// listBlobs updates the listing, which is all that a verification holds for each intact blob.
func (v *verifier) listBlobs(ctx context.Context) error {
	stored, err := v.a.listBlobs(ctx)
	if err != nil {
		return err
	}
	for name, blob := range v.stored {
		if blob.hashed {
			stored[name] = blob
		}
	}
	v.stored = stored
	return nil
}

// checkBlobs schedules those blobs of e for hashing that are due or not listed. The caller must end
// with hashDue.
func (v *verifier) checkBlobs(ctx context.Context, e *entry) error {
	eighth := byte(time.Now().Unix() / int64(week/time.Second) % 8)
	for _, ref := range e.Blobs {
		name, use := ref.name(), blobUse{ref, e.TID.tid()}
		if _, bad := v.badBlobs[name]; bad {
			v.badBlobs[name] = use // the latest use is the least likely to be packed
		} else if ref.Key != "" && !v.stored[name].hashed && (v.opts.Full || name.hash[1]%8 == eighth || !v.stored.has(ref)) {
			v.due[name] = use
		}
	}
	if len(v.due) < maxDueBlobs {
		return nil
	}
	return v.hashDue(ctx)
}

// hashDue hashes the scheduled blobs.
func (v *verifier) hashDue(ctx context.Context) error {
	defer clear(v.due)
	for name := range v.due {
		v.stored[name] = storedBlob{hashed: true}
	}
	return parallel(ctx, slices.Collect(maps.Values(v.due)), func(ctx context.Context, use blobUse) error {
		blob, err := v.a.openBlob(ctx, use.blobRef)
		if err == nil {
			_, err = io.Copy(io.Discard, blob)
			blob.Close()
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.report.Blobs++; err != nil {
			v.badBlobs[use.name()], v.corruptBlob = use, v.corruptBlob || errors.Is(err, ErrDamaged)
		}
		return v.note(err)
	})
}

// readEverything reads all segments and blobs of all timelines, and continues after damage.
func (v *verifier) readEverything(ctx context.Context) error {
	sv, err := v.a.survey(ctx)
	if err != nil {
		return err
	}
	segments := make(map[string]segment)
	for _, r := range sv.runs {
		if r.unknown {
			_ = v.note(damaged("runs/"+r.id+".json", "it is missing or unreadable"))
		}
	}
	for _, h := range sv.timelines {
		for _, p := range h.log {
			segments[p.segment.Key] = p.segment
		}
		for _, b := range h.bases {
			if _, reach, gap := h.chain(b); gap != nil {
				_ = v.note(newError(ErrDamaged, "", "%s: %v after %s", b.prefix, gap, when(reach)))
			}
			for _, s := range b.segments() {
				segments[s.Key] = s
			}
		}
	}
	if err := v.listBlobs(ctx); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(segments)) {
		c, err := v.a.readSegment(ctx, segments[key], true)
		if err != nil {
			if err := v.note(err); err != nil && !errors.Is(err, fs.ErrNotExist) { // merged or expired since the listing
				return err
			}
			continue
		}
		c.close()
		for i := range c.entries {
			if err := v.checkBlobs(ctx, &c.entries[i]); err != nil {
				return err
			}
		}
	}
	return v.hashDue(ctx)
}
