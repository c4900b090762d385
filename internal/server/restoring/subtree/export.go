package subtree

// An export file, as ZODB.ExportImport reads it, is exportMagic, the objects and exportEnd. An object
// is its oid, the length of its record and the record. A blob's record is followed by blobMarker, the
// length of the file and the file. Numbers are 8 bytes, big-endian. Every object but the first must
// be referenced by an earlier one.

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	exportMagic = "ZEXP"
	blobMarker  = "\x00BLOBSTART"
	exportEnd   = "\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"
)

// Export writes the subtree to a new file, which gets the name path only when it is complete. Unless force
// is set, it refuses a subtree that includes its own container or most of the rest of the database.
func Export(ctx context.Context, sel Selection, path string, force bool) (Report, error) {
	r, err := newReader(ctx, sel)
	if err != nil {
		return Report{}, err
	}
	members, err := r.survey(ctx)
	if err == nil && !force {
		err = r.checkExtent(ctx, members)
	}
	if err != nil {
		return Report{}, err
	}
	err = location.WriteOutput(path, func(f *os.File) error {
		if err := r.writeExport(ctx, f); err != nil {
			return err
		}
		_, err := r.locate(ctx)
		return err
	})
	if err != nil {
		return Report{}, err
	}
	return r.report, nil
}

// survey counts and returns the objects of the subtree.
func (r *reader) survey(ctx context.Context) (objgraph.Set, error) {
	members := objgraph.Set{}
	return members, r.walk(ctx, r.Source, r.Before, members, []storage.OID{r.OID}, func(o object) error {
		if o.Data == nil {
			r.report.Dangling.add(o.oid, nil)
		} else {
			r.count(o)
		}
		return nil
	})
}

// checkExtent refuses a subtree that has escaped through a parent pointer. It walks the rest of the
// database from the root, but only until that is clearly larger than the subtree. Size alone would
// not do, because one folder may well be most of a database.
func (r *reader) checkExtent(ctx context.Context, members objgraph.Set) error {
	const minSearch = 10_000 // objects; containers are near the root, so this usually finds the parent
	var rest, shared int64
	escaped := members.Has(0)
	seen := objgraph.Set{}
	seen.Add(r.OID)
	err := r.walk(ctx, r.Source, r.Before, seen, []storage.OID{0}, func(o object) error {
		rest++
		if members.Has(o.oid) {
			shared++
			escaped = escaped || slices.Contains(o.refs, r.OID)
		}
		if escaped || rest > 2*r.report.Objects+minSearch {
			return errStop
		}
		return nil
	})
	if err != nil || !escaped && 2*shared <= rest {
		return err
	}
	return location.Refuse(`persistent parent pointers cause this: use "zeoraid undelete" with the same arguments, or add -force to export everything`,
		"object %v leads to %d objects, which include its container or most of the database", r.OID, r.report.Objects)
}

func (r *reader) writeExport(ctx context.Context, f *os.File) error {
	w := bufio.NewWriterSize(f, 1<<20) // its errors are sticky
	w.WriteString(exportMagic)
	err := r.walk(ctx, r.Source, r.Before, objgraph.Set{}, []storage.OID{r.OID}, func(o object) error {
		if o.Data == nil {
			return nil
		}
		data, err := pickleref.Plain(o.Data) // an import does not decompress
		if err != nil {
			return err
		}
		w.Write(bigEndian(int64(o.oid)))
		w.Write(bigEndian(int64(len(data))))
		if _, err := w.Write(data); err != nil || !pickleref.IsBlob(data) {
			return err
		}
		return r.writeBlob(ctx, o, f, w)
	})
	if err != nil {
		return err
	}
	w.WriteString(exportEnd)
	return w.Flush()
}

// writeBlob appends the blob of o to f, which w buffers. It fills in the length afterwards, because
// a storage does not report it.
func (r *reader) writeBlob(ctx context.Context, o object, f *os.File, w *bufio.Writer) error {
	blob, err := r.openBlob(ctx, o, r.Source)
	if err != nil {
		return err
	}
	defer blob.Close()
	w.WriteString(blobMarker)
	w.Write(bigEndian(0))
	if err := w.Flush(); err != nil {
		return err
	}
	start, err := f.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	size, err := io.Copy(f, &blobReader{ctx.Err, blob, &r.report.Bytes})
	if err == nil {
		_, err = f.WriteAt(bigEndian(size), start-8)
	}
	return err
}

func bigEndian(n int64) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n)) }
