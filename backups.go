package raidstorage

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// backupReader reads from the mirror's backups what no backend has intact: transactions and blobs for the repair of a
// backend, and blobs for clients. It is safe for concurrent use.
type backupReader struct {
	m *Mirror

	mu    sync.Mutex      // guards known
	known []guardedBackup // replaced, never modified
}

// guardedBackup is an archive with timeouts, as a source for repairs and for clients.
type guardedBackup struct {
	heal.Source
	forClients heal.Source
}

// current returns the archives. Their guards are kept, because they limit the calls that hang.
func (a *backupReader) current() (all []guardedBackup) {
	archives, timeout := a.m.archives(), a.m.verifier.ArchiveTimeout
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, archive := range archives {
		if i := slices.IndexFunc(a.known, func(g guardedBackup) bool { return g.Name() == heal.BackupPrefix+archive.Name }); i >= 0 {
			all = append(all, a.known[i])
			continue
		}
		raw := &backupSource{all: a.m.archives, name: archive.Name, listing: make(chan struct{}, 1)}
		all = append(all, guardedBackup{guard.NewSource(raw, timeout), guard.NewSource(clientBackupSource{raw}, timeout)})
	}
	a.known = all
	return all
}

// Sources returns the archives as sources for repairs.
func (a *backupReader) Sources() (sources []heal.Source) {
	for _, g := range a.current() {
		sources = append(sources, g)
	}
	return sources
}

// ForgetBlobs makes later reads list the blobs of the archives again.
func (a *backupReader) ForgetBlobs() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.known = nil
}

// OpenBlob returns a blob from the first archive that has it intact, or nil. The caller has found its record on
// an in-sync backend. Tids are never reused (rule C2), so no other timeline has other contents under that id.
func (a *backupReader) OpenBlob(ctx context.Context, id compare.BlobID) io.ReadCloser {
	for _, source := range a.current() {
		blob, err := a.download(ctx, source.forClients, id)
		switch {
		case err == nil:
			a.m.cfg.Logger.Debug("missing blob was read from a backup", "source", source.Name(), "oid", id.OID, "tid", id.TID)
			return blob
		case ctx.Err() != nil:
			return nil
		case !errtype.Is[*NotFoundError](err):
			a.m.cfg.Logger.Warn("cannot read a missing blob from a backup",
				"source", source.Name(), "oid", id.OID, "tid", id.TID, "err", err)
		}
	}
	return nil
}

// download reads a blob into a temporary file. Only its end shows whether it is intact, and a Python client keeps the
// part of a blob that it has received before an error.
func (a *backupReader) download(ctx context.Context, from heal.Source, id compare.BlobID) (io.ReadCloser, error) {
	blob, err := from.OpenBlob(ctx, id.OID, id.TID)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	file, err := a.m.cfg.tempFile()
	if err != nil {
		return nil, err
	}
	size, err := io.Copy(file, readers.WithContext(ctx, blob))
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return readers.WithCloser(io.NewSectionReader(file, 0, size), file), nil
}

// clientBackupSource is an archive for the reads of clients. Unlike a repair, these have no sum of their own.
type clientBackupSource struct{ *backupSource }

// OpenBlob returns a reader that fails at its end unless the blob has the archive's checksum.
func (s clientBackupSource) OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error) {
	list, err := s.listWith(ctx, oid, serial, clientListRest)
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
