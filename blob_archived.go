package raidstorage

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// openArchivedBlob returns a blob from the first archive that has it intact, or nil. The caller has found its record on
// an in-sync backend. Tids are never reused (rule C2), so no other timeline has other contents under that id.
func (m *Mirror) openArchivedBlob(ctx context.Context, id compare.BlobID) io.ReadCloser {
	for _, source := range m.archiveSources() {
		blob, err := m.download(ctx, source.(guardedArchive).forClients, id)
		switch {
		case err == nil:
			m.cfg.Logger.Debug("missing blob was read from a backup", "source", source.Name(), "oid", id.OID, "tid", id.TID)
			return blob
		case ctx.Err() != nil:
			return nil
		case !errtype.Is[*NotFoundError](err):
			m.cfg.Logger.Warn("cannot read a missing blob from a backup", "source", source.Name(), "oid", id.OID, "tid", id.TID, "err", err)
		}
	}
	return nil
}

// download reads a blob into a temporary file. Only its end shows whether it is intact, and a Python client keeps the
// part of a blob that it has received before an error.
func (m *Mirror) download(ctx context.Context, from heal.Source, id compare.BlobID) (io.ReadCloser, error) {
	blob, err := from.OpenBlob(ctx, id.OID, id.TID)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	file, err := m.cfg.tempFile()
	if err != nil {
		return nil, err
	}
	size, err := io.Copy(file, readers.WithContext(ctx, blob))
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return readers.WithCloser(io.NewSectionReader(file, 0, size), file), nil
}

// clientArchive is an archive for the reads of clients. Unlike a repair, these have no sum of their own.
type clientArchive struct{ *archiveSource }

// OpenBlob returns a reader that fails at its end unless the blob has the archive's checksum.
func (a clientArchive) OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error) {
	list, err := a.listWith(ctx, oid, serial, clientListRest)
	if err != nil {
		return nil, err
	}
	blob, err := list.OpenBlob(ctx, oid, serial)
	if err != nil {
		return nil, err
	}
	hash := sha256.New()
	check := endCheck(func() error {
		if _, equal := list.Compare(oid, serial, [sha256.Size]byte(hash.Sum(nil))); !equal {
			return errors.New("the blob does not match its checksum")
		}
		return io.EOF
	})
	return readers.WithCloser(io.MultiReader(io.TeeReader(blob, hash), check), blob), nil
}

// endCheck is an empty reader that returns the result of a function.
type endCheck func() error

func (f endCheck) Read([]byte) (int, error) { return 0, f() }
