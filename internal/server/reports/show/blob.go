package show

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"strconv"

	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// Blob writes the contents of the blob at path, as it was after transaction at, to a new file. It then prints a line
// with the revision and the size. progress receives the number of bytes so far.
func (p *Printer) Blob(ctx context.Context, at storage.TID, path Path, file string, progress func(bytes int64)) error {
	r := &resolver{Printer: p, reader: &objpath.Reader{LoadBefore: p.load}, at: at}
	end, err := r.resolve(ctx, path)
	if err := cmp.Or(p.checkNotPacked(ctx, at), err); err != nil {
		return err
	}
	if class := end.Object.Class; !end.IsObject() || class.Module != "ZODB.blob" || class.Name != "Blob" {
		const hint = "in Plone, add /file/_blob or /image/_blob to the path of the item; without -o, the command shows what is at a path"
		return location.Refuse(hint, "the path ends in object %v (%s.%s), which is not a blob", end.OID, class.Module, class.Name)
	}
	w := &blobWriter{canceled: ctx.Err, progress: progress}
	err = location.WriteOutput(file, func(f *os.File) error {
		w.file = f
		return location.CopyBlob(ctx, w, p.Source, end.OID, end.Serial)
	})
	if err != nil {
		return explainBlob(err, end.Record, p.Source)
	}
	l := newLine(nil, end.OID, end.Serial, nil)
	l.raw(`,"bytes":` + strconv.FormatInt(w.bytes, 10))
	return p.write(p.finish(&l))
}

// explainBlob adds advice to an error of reading the blob of r.
func explainBlob(err error, r *objpath.Record, source storage.Storage) error {
	switch {
	case answer.IsNotFound(err) || errors.Is(err, errors.ErrUnsupported):
		return location.Refuse("if SOURCE is a file, check -blob-dir; otherwise try an archive as SOURCE",
			"%s lacks the blob of object %v at %v", source.Name(), r.OID, r.Serial)
	case heal.DamageOf(err) != nil:
		return &location.Refusal{Err: err, Hint: "try the server, another backend or an archive as SOURCE"}
	}
	return err
}

// blobWriter counts the bytes of a blob, and lets an interrupt stop the copy of a large one.
type blobWriter struct {
	file     io.Writer
	canceled func() error
	progress func(bytes int64)
	bytes    int64
}

func (w *blobWriter) Write(data []byte) (int, error) {
	if err := w.canceled(); err != nil {
		return 0, err
	}
	n, err := w.file.Write(data)
	w.bytes += int64(n)
	w.progress(w.bytes)
	return n, err
}
