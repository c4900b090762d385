// Package archived reads from a mirror's backups what no backend has intact: transactions and blobs for the repair of a
// backend, and blobs for clients.
package archived

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Config is what a [Reader] needs from its mirror.
type Config struct {
	List     func() []verify.Archive // the current archives, which a reload may replace
	Timeout  func() time.Duration    // of each call to an archive
	TempFile func() (*tempdir.File, error)
	Logger   *slog.Logger
}

// Reader reads the backups of one mirror. It is safe for concurrent use.
type Reader struct {
	cfg Config

	mu    sync.Mutex // guards known
	known []guarded  // replaced, never modified
}

// guarded is an archive with timeouts, as a source for repairs and for clients.
type guarded struct {
	heal.Source
	forClients heal.Source
}

// New returns a reader of the archives of cfg. It calls none of them.
func New(cfg Config) *Reader { return &Reader{cfg: cfg} }

// current returns the archives. Their guards are kept, because they limit the calls that hang.
func (r *Reader) current() (all []guarded) {
	archives, timeout := r.cfg.List(), r.cfg.Timeout
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, archive := range archives {
		if i := slices.IndexFunc(r.known, func(g guarded) bool { return g.Name() == heal.BackupPrefix+archive.Name }); i >= 0 {
			all = append(all, r.known[i])
			continue
		}
		raw := &archiveSource{all: r.cfg.List, name: archive.Name, listing: make(chan struct{}, 1)}
		all = append(all, guarded{guard.NewSource(raw, timeout), guard.NewSource(clientSource{raw}, timeout)})
	}
	r.known = all
	return all
}

// Sources returns the archives as sources for repairs.
func (r *Reader) Sources() (sources []heal.Source) {
	for _, g := range r.current() {
		sources = append(sources, g)
	}
	return sources
}

// ForgetBlobs makes later reads list the blobs of the archives again.
func (r *Reader) ForgetBlobs() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.known = nil
}

// OpenBlob returns a blob from the first archive that has it intact, or nil. The caller has found its record on
// an in-sync backend. Tids are never reused (rule C2), so no other timeline has other contents under that id.
func (r *Reader) OpenBlob(ctx context.Context, id compare.BlobID) io.ReadCloser {
	for _, source := range r.current() {
		blob, err := r.download(ctx, source.forClients, id)
		switch {
		case err == nil:
			r.cfg.Logger.Debug("missing blob was read from a backup", "source", source.Name(), "oid", id.OID, "tid", id.TID)
			return blob
		case ctx.Err() != nil:
			return nil
		case !errtype.Is[*storage.NotFoundError](err):
			r.cfg.Logger.Warn("cannot read a missing blob from a backup",
				"source", source.Name(), "oid", id.OID, "tid", id.TID, "err", err)
		}
	}
	return nil
}

// download reads a blob into a temporary file. Only its end shows whether it is intact, and a Python client keeps the
// part of a blob that it has received before an error.
func (r *Reader) download(ctx context.Context, from heal.Source, id compare.BlobID) (io.ReadCloser, error) {
	blob, err := from.OpenBlob(ctx, id.OID, id.TID)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	file, err := r.cfg.TempFile()
	if err != nil {
		return nil, err
	}
	size, err := io.Copy(file, readers.WithContext(ctx, blob))
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return readers.Section{SectionReader: io.NewSectionReader(file, 0, size), Closer: file}, nil
}

// clientSource is an archive for the reads of clients. Unlike a repair, these have no sum of their own.
type clientSource struct{ *archiveSource }

// OpenBlob returns a reader that fails at its end unless the blob has the archive's checksum.
func (s clientSource) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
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
