package transfer

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// A file's name proves nothing, because a diverged copy can have other contents under the same oid
// and tid. The proof that it may be reused depends on the source:
//
//   - An archive has the SHA-256 of each blob, and checks the file itself.
//   - A file has no digests, so both blobs are read and compared.
//   - A ZEO server can only send the whole blob. Each copy from a server to a new file therefore
//     records a checksum of every blob together with its origin, for the next copy.
//
// The comparison after the copy reads the new file, and so notices a change since the proof.

// originsFile is the file in a blob directory that lists those checksums, one per line. A line that
// is lost or damaged only costs a transfer, so the file needs no fsync.
const originsFile = ".raidstorage-origins"

// openReusable checks the directory of ReuseBlobs, if there is one, and prepares its use.
func (c *copier) openReusable() error {
	dir := c.ReuseBlobs
	if hasSpares := len(c.SpareBlobs) > 0 && c.Source.Kind == location.Archive; hasSpares || dir != "" {
		c.reusable = newReusable(dir)
		if hasSpares {
			c.reusable.Spares = c.SpareBlobs
		}
	}
	if dir == "" {
		return nil
	}
	if _, err := os.ReadDir(dir); err != nil {
		return location.Refuse("specify the blob directory of an earlier copy, or omit -reuse-blobs", "read the blobs to reuse: %w", err)
	}
	for _, path := range []string{c.Dest.BlobDir, c.Dest.Target} {
		if isWithin(path, dir) && !c.Staging || isWithin(dir, path) {
			return location.Refuse("the reused directory is never changed: write the copy beside it",
				"%s overlaps %s, whose blobs are to be reused", path, dir)
		}
	}
	c.reusable.Own = c.Staging && isWithin(c.Dest.BlobDir, dir)
	if c.Source.Kind != location.Server {
		return nil
	}
	var err error
	if c.origins, err = readOrigins(dir); err != nil && !c.Staging {
		c.Warn(fmt.Sprintf("only blobs that an earlier copy has received from %v can be reused: %v", c.Source, err))
	}
	return nil
}

// newReusable returns a directory whose files are hashed as a [digester] hashes blobs.
func newReusable(dir string) *blobdir.Reusable {
	return &blobdir.Reusable{Path: dir, NewHash: func() hash.Hash64 { return xxhash.New() }}
}

// isWithin reports whether path, which need not exist, is dir or is below it.
func isWithin(path, dir string) bool {
	path, err := filepath.Abs(path)
	for ; err == nil; path = filepath.Dir(path) {
		if real, err := filepath.EvalSymlinks(path); err == nil {
			path = real
		}
		if same := sameFile(path, dir); same || path == filepath.Dir(path) {
			return same
		}
	}
	return false
}

// reuse returns a function that opens the blob of rec in the reusable directory if it is right there,
// and otherwise in the source.
func (c *copier) reuse(meta storage.Meta, rec storage.Record) func(context.Context) (io.ReadCloser, error) {
	if c.reusable == nil || c.Source.Kind == location.Archive {
		return rec.OpenBlob
	}
	return func(ctx context.Context) (io.ReadCloser, error) {
		var existing *blobdir.Existing
		if c.Source.Kind != location.Server {
			blob, err := rec.OpenBlob(ctx)
			if err != nil {
				return nil, err
			}
			rest := &comparer{rest: blob}
			existing = c.reusable.Open(ctx, rec.OID, rec.TID, rest, func(*blobdir.Existing) bool { return rest.atEnd() })
			_ = blob.Close() // it was only read
		} else if len(c.origins) > 0 {
			existing = c.reusable.Open(ctx, rec.OID, rec.TID, io.Discard, func(e *blobdir.Existing) bool {
				_, found := slices.BinarySearch(c.origins, c.origin(meta, &recordSum{data: hashRecord(rec), blob: e.Hash, blobBytes: e.Size}))
				return found
			})
		}
		if existing == nil {
			return rec.OpenBlob(ctx)
		}
		return existing, nil
	}
}

// comparer is a writer that accepts only the next bytes of a blob.
type comparer struct {
	rest io.Reader
	buf  []byte
}

func (c *comparer) Write(p []byte) (int, error) {
	c.buf = slices.Grow(c.buf[:0], len(p))[:len(p)]
	if _, err := io.ReadFull(c.rest, c.buf); err != nil || !bytes.Equal(c.buf, p) {
		return 0, ErrDiffers
	}
	return len(p), nil
}

func (c *comparer) atEnd() bool {
	_, err := io.ReadFull(c.rest, make([]byte, 1))
	return err == io.EOF
}

// origin returns the checksum of a blob with its record, its transaction and its server.
func (c *copier) origin(meta storage.Meta, sum *recordSum) uint64 {
	source := hashWords(xxhash.Sum64String(c.Source.String()), xxhash.Sum64(meta.User), xxhash.Sum64(meta.Description))
	return hashWords(source, sum.data, hashWords(sum.blob, uint64(sum.blobBytes), 0))
}

// readOrigins returns the sorted checksums in the [originsFile] of dir, even with an error.
func readOrigins(dir string) (origins []uint64, _ error) {
	f, err := os.Open(filepath.Join(dir, originsFile))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		if origin, err := strconv.ParseUint(lines.Text(), 16, 64); err == nil {
			origins = append(origins, origin)
		}
	}
	slices.Sort(origins)
	return origins, lines.Err()
}

// noteBlobs counts the blobs of the transaction that d has observed, and records their origins.
func (c *copier) noteBlobs(meta storage.Meta, d *digester) error {
	var lines []byte
	for _, sum := range d.records {
		if sum.reused {
			c.result.ReusedBlobs++
			c.result.ReusedBytes += sum.blobBytes
		} else {
			c.result.TransferredBytes += sum.blobBytes
		}
		if sum.opened && c.Source.Kind == location.Server && c.unfinished != nil {
			lines = fmt.Appendf(lines, "\n%016x", c.origin(meta, sum)) // a torn line does not affect the next
		}
	}
	if lines == nil {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(c.unfinished.blobDir, originsFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	if err != nil {
		return err
	}
	_, err = f.Write(lines)
	return errors.Join(err, f.Close())
}

// DescribesBlobs reports whether name is a file in a blob directory with which a copy describes its blobs.
func DescribesBlobs(name string) bool { return name == originsFile || name == noBlobsMarker }
