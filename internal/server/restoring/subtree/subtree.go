// Package subtree retrieves an object, and everything that it references, from an earlier state of
// a database. [Export] writes the objects to a file, and [Undelete] commits them again.
//
// Like a pack, both follow only strong references within the database.
package subtree

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// Selection specifies a subtree.
type Selection struct {
	Source storage.Storage
	OID    storage.OID
	Before storage.TID // exclusive
	// AllowMissingBlobs substitutes an empty file for a lost blob, instead of refusing.
	AllowMissingBlobs bool
	// Progress, if not nil, is called with the number of objects read so far.
	Progress func(objects int64)
}

// Report describes a subtree that was, or would be, retrieved.
type Report struct {
	State   storage.TID // the last transaction before Selection.Before
	Class   string      // of Selection.OID, or empty if it is unknown
	Objects int64
	Blobs   int64
	Bytes   int64 // of records and blobs

	Dangling     Sample // referenced, but already missing in that state
	MissingBlobs Sample
	Weak         Sample // objects with weak or cross-database references

	// Only Undelete sets the remaining fields.
	InUse Sample      // referenced and still reachable, and therefore left unchanged
	TID   storage.TID // the new transaction, or 0 if nothing was committed
	// Raced counts written objects that another client made reachable just before the commit.
	Raced Sample
}

// Sample counts objects and names the first few.
type Sample struct {
	Count int64
	First []string
}

const maxSample = 10

// add counts an object. data may be nil.
func (s *Sample) add(oid storage.OID, data []byte) {
	s.Count++
	if len(s.First) < maxSample {
		s.First = append(s.First, describe(oid, data))
	}
}

// describe returns oid with the class of its record, if that is known.
func describe(oid storage.OID, data []byte) string {
	if class := pickleref.ClassName(data); class != "" {
		return fmt.Sprintf("%v (%s)", oid, class)
	}
	return oid.String()
}

// reader reads the selected state of the source.
type reader struct {
	Selection
	report Report
	read   int64 // objects, for Progress
}

func newReader(ctx context.Context, sel Selection) (_ *reader, err error) {
	r := &reader{Selection: sel}
	if r.report.State, err = r.locate(ctx); err != nil {
		return nil, err
	}
	r.Before = r.report.State + 1
	top, err := r.Source.LoadBefore(ctx, r.OID, r.Before)
	if answer.IsNotFound(err) {
		return nil, location.Refuse(`"zeoraid log -unlinked TID" lists the objects that a transaction removed; if a pack has removed this one, use an archive as SOURCE`,
			"object %v does not exist at transaction %v", r.OID, r.report.State)
	}
	r.report.Class = pickleref.ClassName(top.Data)
	return r, err
}

// locate returns the last transaction of the state, unless a pack has passed it. Callers repeat it
// after reading, because a concurrent pack makes objects look as if they had never existed.
func (r *reader) locate(ctx context.Context) (storage.TID, error) {
	view, err := past.Open(ctx, r.Source.Name(), r.Source, r.Before-1, time.Now())
	if invalid, ok := errors.AsType[*storage.InvalidError](err); ok {
		return 0, location.Refuse("for history that was packed, use an archive, or the Data.fs.old that the pack left, as SOURCE", "%s", invalid.Reason)
	}
	if err != nil {
		return 0, err
	}
	return view.LastTID(ctx)
}

// count adds an object of the subtree to the report.
func (r *reader) count(o object) {
	r.report.Objects++
	r.report.Bytes += int64(len(o.Data))
	if o.weak {
		r.report.Weak.add(o.oid, o.Data)
	}
}

// openBlob opens the blob of o in the first of sources that has it.
func (r *reader) openBlob(ctx context.Context, o object, sources ...storage.Storage) (io.ReadCloser, error) {
	r.report.Blobs++
	problem := "is missing"
	for _, s := range sources {
		open := func() (io.ReadCloser, error) {
			return storage.Forwarder{Inner: s}.OpenBlob(heal.ForCopy(ctx), o.oid, o.Serial)
		}
		if _, err := storage.Can[storage.Prover](s); err == nil && isDamaged(ctx, open) { // only a file can show that
			problem = "fails its checksum"
			continue
		}
		blob, err := open()
		if !answer.IsNotFound(err) && !errors.Is(err, errors.ErrUnsupported) {
			return blob, err
		}
	}
	if _, err := r.locate(ctx); err != nil {
		return nil, err
	}
	if !r.AllowMissingBlobs {
		return nil, location.Refuse("if SOURCE is a file, check -blob-dir; -allow-missing-blobs substitutes empty files for lost blobs",
			"the blob of transaction %v %s", o.Serial, problem)
	}
	r.report.MissingBlobs.add(o.oid, nil)
	return io.NopCloser(strings.NewReader("")), nil
}

// isDamaged reads a blob, and reports whether it fails its checksum. Neither an export nor a commit could record that.
func isDamaged(ctx context.Context, open func() (io.ReadCloser, error)) bool {
	blob, err := open()
	if err == nil {
		defer blob.Close()
		_, err = io.Copy(io.Discard, &blobReader{ctx.Err, blob, new(int64)})
	}
	return heal.DamageOf(err) != nil
}

// blobReader counts the bytes of a blob, and lets an interrupt stop the copy of a large one.
type blobReader struct {
	canceled func() error
	blob     io.Reader
	bytes    *int64
}

func (b *blobReader) Read(p []byte) (int, error) {
	if err := b.canceled(); err != nil {
		return 0, err
	}
	n, err := b.blob.Read(p)
	*b.bytes += int64(n)
	return n, err
}
