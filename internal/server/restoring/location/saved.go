package location

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// oldSuffix names the file and the blobs as they were before the last pack.
const oldSuffix = ".old"

const savedHint = `restore that state from an archive; "zeoraid log" still lists the transactions of the file`

// SavedFiles returns the logs that have been set aside beside dataFS, oldest first.
func SavedFiles(dataFS string) []string { return savedlog.List(dataFS) }

// IsSaved reports whether path is named like a saved log, such as Data.fs.tr0.
func IsSaved(path string) bool {
	_, ok := savedlog.Live(path)
	return ok
}

// openSaved returns the history that the saved log at l has ended (rule O8).
func (l Location) openSaved(ctx context.Context) (storage.Storage, error) {
	live, ok := savedlog.Live(l.Target)
	if !ok {
		return nil, fmt.Errorf("%v is not a saved log: expected a name such as Data.fs.tr0", l)
	}
	r := &resolver{live: live, blobDir: l.BlobDir, check: l.check, files: map[string]*filestorage.Storage{}, tried: map[string]bool{}}
	h, err := r.history(ctx, l.Target, storage.MaxTID)
	for _, s := range r.files {
		if err != nil || !slices.ContainsFunc(h, func(p part) bool { return p.Storage == s }) {
			_ = s.Close() // it was only read
		}
	}
	if err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	return &h, nil // comparable, like any other log
}

// resolver finds the parts of a history among a Data.fs and its saved logs.
type resolver struct {
	live, blobDir string
	check         *Check
	files         map[string]*filestorage.Storage
	tried         map[string]bool // files that are part of the history already, or whose beginning is lost
}

func (r *resolver) open(ctx context.Context, path string) (*filestorage.Storage, error) {
	if s := r.files[path]; s != nil {
		return s, nil
	}
	note, _ := savedlog.ReadNote(path) // noteOf reports the error
	blobs := cmp.Or(note.BlobDir, path+savedlog.BlobsSuffix)
	switch {
	case path == r.live, note.Deleted && note.BlobDir == "":
		blobs = r.blobDir
	case path == r.live+oldSuffix && r.blobDir != "":
		blobs = filepath.Clean(r.blobDir) + oldSuffix
	}
	if _, err := os.Lstat(blobs); errors.Is(err, fs.ErrNotExist) {
		blobs = ""
	}
	s, err := r.check.openFile(ctx, path, blobs)
	if err == nil {
		r.files[path] = s
	}
	return s, err
}

// history returns the history of the file at path, up to through.
func (r *resolver) history(ctx context.Context, path string, through storage.TID) (history, error) {
	s, err := r.open(ctx, path)
	if err != nil || path == r.live || path == r.live+oldSuffix {
		return history{{s, 0, through}}, err
	}
	r.tried[path] = true
	note, inferred, err := noteOf(ctx, s)
	if err != nil || note.After == 0 {
		return history{{s, 0, through}}, err
	}
	h, err := r.endingWith(ctx, note)
	switch {
	case err != nil && inferred:
		return nil, Refuse(savedHint, "%s does not record which transaction it follows, and no other file shows it: an older version saved it, or %s is lost",
			path, path+savedlog.NoteSuffix)
	case err != nil:
		return nil, Refuse(savedHint, "%s follows transaction %v: %w", path, note.After, err)
	}
	h = append(h, part{s, note.After + 1, through})
	if horizon, err := compare.PackHorizon(ctx, h); err != nil || horizon <= note.Horizon {
		return h, err
	}
	return h, h.checkReferences(ctx)
}

// noteOf returns the note of s. Without one, the time of the first transaction proves nothing, because
// another history may have diverged before it. The inferred note therefore asks for a file that has this
// very transaction, unless it created the database.
func noteOf(ctx context.Context, s *filestorage.Storage) (_ savedlog.Note, inferred bool, _ error) {
	note, err := savedlog.ReadNote(s.Name())
	if errors.Is(err, fs.ErrNotExist) {
		for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
			if err != nil || string(txn.Description) == compare.InitialDescription {
				return note, true, err
			}
			digest, _, err := compare.DigestAt(ctx, s, txn.TID)
			return savedlog.Note{After: txn.TID, Digest: hex.EncodeToString(digest[:])}, true, err
		}
		return note, true, Refuse("", "%s has no transactions", s.Name())
	}
	info, statErr := os.Stat(s.Name())
	switch err = cmp.Or(err, statErr); {
	case err != nil:
	case note.Unfinished:
		err = Refuse("use the backend itself, or a later saved file",
			"%s is incomplete: it is still being saved, or that was interrupted", s.Name())
	case note.Size != info.Size() && note != savedlog.Note{Deleted: true}:
		err = Refuse(savedHint, "%s has changed: it was saved with %d bytes, and has %d", s.Name(), note.Size, info.Size())
	}
	return note, false, err
}

// endingWith returns a history that ends with the predecessor in note.
func (r *resolver) endingWith(ctx context.Context, note savedlog.Note) (history, error) {
	var cause error
	for _, path := range slices.Concat([]string{r.live}, savedlog.List(r.live), []string{r.live + oldSuffix}) {
		if other, _ := savedlog.ReadNote(path); r.tried[path] || other.After >= note.After {
			continue
		}
		found, err := r.holds(ctx, path, note)
		if found {
			var h history
			if h, err = r.history(ctx, path, note.After); err == nil {
				return h, nil
			}
		}
		cause = cmp.Or(cause, err)
	}
	return nil, cmp.Or(cause, fmt.Errorf("neither %s nor a file saved beside it has that transaction", r.live))
}

// holds reports whether the file at path has the predecessor in note, and the state at that time.
func (r *resolver) holds(ctx context.Context, path string, note savedlog.Note) (bool, error) {
	s, err := r.open(ctx, path)
	if err != nil {
		return false, err
	}
	if _, packed, err := compare.FirstFrom(ctx, s, note.After+1, storage.MaxTID); packed || err != nil {
		return false, cmp.Or(err, fmt.Errorf("%s was packed beyond that transaction", path))
	}
	digest, ok, err := compare.DigestAt(ctx, s, note.After)
	return err == nil && ok && (note.Digest == "" || note.Digest == hex.EncodeToString(digest[:])), err
}

// part is the range of a file that belongs to a history, including both ends.
type part struct {
	*filestorage.Storage
	from, through storage.TID
}

// history is a read-only storage that consists of consecutive parts.
type history []part

func (h history) tail() part { return h[len(h)-1] }

// checkReferences refuses a tail that refers to a missing object. Even a pack to a time before the fork
// removes the objects that only the tail has linked again, for example by an undo.
func (h history) checkReferences(ctx context.Context) error {
	for txn, err := range h.Iterate(loadhint.IgnoreBlobs(ctx), h.tail().from, storage.MaxTID) {
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			refs, _ := pickleref.References(nil, rec.Data) // a pack collects no garbage among unreadable records
			for _, oid := range refs {
				if _, err := h.LoadBefore(heal.ForCopy(ctx), oid, txn.TID+1); errtype.Is[*storage.NotFoundError](err) {
					return Refuse(savedHint, "%s refers to object %v, which is missing from %s after a pack", h.Name(), oid, h[0].Name())
				} else if err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (h history) Name() string { return h.tail().Name() }

func (h history) LastTID(ctx context.Context) (storage.TID, error) {
	last, err := h.tail().LastTID(ctx)
	return min(last, h.tail().through), err
}

func (h history) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for _, p := range h {
			if from > p.through || through < p.from {
				continue
			}
			for txn, err := range p.Iterate(ctx, max(from, p.from), min(through, p.through)) {
				if !yield(txn, err) || err != nil {
					return
				}
			}
		}
	}
}

func (h history) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	var next storage.TID
	for _, p := range slices.Backward(h) {
		end := min(p.through, storage.MaxTID-1) + 1
		rev, err := p.LoadBefore(ctx, oid, min(before, end))
		if !errtype.Is[*storage.NotFoundError](err) {
			if rev.Next == 0 || rev.Next >= end {
				rev.Next = next
			}
			return rev, err
		}
		first, failure := p.firstRevision(ctx, oid)
		switch {
		case failure != nil:
			return rev, failure
		case first == 0 || first >= end:
		case first < before: // this part has deleted the object
			return rev, err
		default:
			next = first
		}
	}
	return storage.Revision{}, &storage.NotFoundError{OID: oid}
}

// firstRevision returns the first transaction of the file that wrote or deleted oid, or 0.
func (p part) firstRevision(ctx context.Context, oid storage.OID) (storage.TID, error) {
	revisions, err := p.History(ctx, oid, math.MaxInt32)
	if len(revisions) > 0 {
		return revisions[len(revisions)-1].TID, err
	}
	if errtype.Is[*storage.NotFoundError](err) {
		err = nil
	}
	return 0, err
}

func (h history) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	for _, p := range h {
		if p.from <= serial && serial <= p.through {
			if blob, err := p.OpenBlob(ctx, oid, serial); !errors.Is(err, errors.ErrUnsupported) {
				return blob, err
			}
		}
	}
	return nil, &storage.NotFoundError{OID: oid, Serial: serial}
}

// Size returns upper bounds, because it counts whole files.
func (h history) Size(ctx context.Context) (objects, bytes int64, _ error) {
	for _, p := range h {
		n, size, err := p.Size(ctx)
		if err != nil {
			return 0, 0, err
		}
		objects, bytes = objects+n, bytes+size
	}
	return objects, bytes, nil
}

func (h history) NewOIDs(context.Context, int) ([]storage.OID, error) {
	return nil, &storage.ReadOnlyError{Storage: h.Name()}
}

func (h history) Begin(context.Context, storage.Meta) (storage.Txn, error) {
	return nil, &storage.ReadOnlyError{Storage: h.Name()}
}

func (h history) Close() (err error) {
	for _, p := range h {
		err = errors.Join(err, p.Close())
	}
	return err
}
