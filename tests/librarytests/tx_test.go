package librarytests

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	mib = 1 << 20
	// withBlob is the object that has the blob in these tests.
	withBlob storage.OID = 7
)

func mirrorOf(t *testing.T, backends ...storage.Backend) *raidstorage.Mirror {
	m := must(raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, TempDir: t.TempDir(), ReadPolicy: raidstorage.PrimaryFirst, Backends: backends,
	}))(t)
	t.Cleanup(func() { testutil.Must(t, m.Close()) })
	return m
}

func fileBackend(dir, name string) storage.Backend {
	path := filepath.Join(dir, name)
	return filestorage.Backend(name, path, fileOptions(path))
}

// markedRecords is a codec that changes the length of records.
type markedRecords struct{}

func (markedRecords) Encode(data []byte) ([]byte, error)    { return append([]byte("mark"), data...), nil }
func (markedRecords) Decode(encoded []byte) ([]byte, error) { return encoded[len("mark"):], nil }

// everyKind opens each kind of storage.
func everyKind() map[string]func(*testing.T) storage.Storage {
	return map[string]func(*testing.T) storage.Storage{
		"memory":      func(t *testing.T) storage.Storage { return memory(t).user },
		"file":        func(t *testing.T) storage.Storage { return file(t).user },
		"ZEO":         func(t *testing.T) storage.Storage { return mirrored(server, 0)(t).user },
		"test mirror": func(t *testing.T) storage.Storage { return storagetest.NewMirror(t, "a", "b") },
		"codec": func(t *testing.T) storage.Storage {
			dir := t.TempDir()
			return mirrorOf(t, raidstorage.WithCodec(fileBackend(dir, "a"), markedRecords{}), fileBackend(dir, "b"))
		},
		"nested mirror": func(t *testing.T) storage.Storage {
			dir := t.TempDir()
			inner := mirrorOf(t, fileBackend(dir, "a"), fileBackend(dir, "b"))
			open := func(context.Context) (storage.Storage, error) { return inner, nil }
			return mirrorOf(t, storage.Backend{Name: "inner", Open: open}, fileBackend(dir, "c"))
		},
	}
}

func TestTxRulesHoldOnEveryKindOfStorage(t *testing.T) {
	t.Parallel()
	for name, open := range everyKind() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			capabilities := storagetest.BlobLoader | storagetest.Historian | storagetest.Undoer
			var s storage.Storage
			fixture := storagetest.Fixture{Open: func(testing.TB) storage.Storage { return s }, Capabilities: capabilities}
			for _, c := range fixture.Cases() {
				if c.Subject == "tx" {
					t.Run(c.Name, func(t *testing.T) {
						s = open(t)
						c.Run(t)
					})
				}
			}
		})
	}
}

func storeRandomBlob(t *testing.T, s storage.Storage, size int) []byte {
	content := make([]byte, size)
	must(rand.NewChaCha8([32]byte{}).Read(content))(t)
	must(storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
		return tx.PutBlob(withBlob, []byte("record"), bytes.NewReader(content), int64(size))
	}))(t)
	return content
}

func viewBlob(t *testing.T, s storage.Storage, use func(storage.BlobReader)) {
	t.Helper()
	testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error {
		blob := must(tx.OpenBlob(withBlob))(t)
		defer blob.Close()
		use(blob)
		return nil
	}))
}

func readRange(blob io.ReadSeeker, from, length int) ([]byte, error) {
	if _, err := blob.Seek(int64(from), io.SeekStart); err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(blob, int64(length)))
}

func wantRange(t *testing.T, blob io.ReadSeeker, content []byte, from, length int) {
	t.Helper()
	want := content[min(from, len(content)):min(from+length, len(content))]
	if got, err := readRange(blob, from, length); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("the %d bytes at %d differ: got %d bytes, %v", length, from, len(got), err)
	}
}

func TestRangesOfALargeBlobAreRight(t *testing.T) {
	t.Parallel()
	for name, open := range everyKind() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := open(t)
			content := storeRandomBlob(t, s, 2*mib+5000)
			viewBlob(t, s, func(blob storage.BlobReader) {
				wantRange(t, blob, content, 0, 3*mib) // reaching the end closes the file
				random := rand.New(rand.NewPCG(1, 2))
				for range 40 {
					near := []int{0, mib, 2 * mib, len(content)}[random.IntN(4)]
					wantRange(t, blob, content, max(0, near+100*(random.IntN(5)-2)), 100*random.IntN(4))
				}
			})
			viewBlob(t, s, func(blob storage.BlobReader) {
				request, response := httptest.NewRequest("GET", "/", nil), httptest.NewRecorder()
				request.Header.Set("Range", "bytes=1048570-1048589")
				http.ServeContent(response, request, "", time.Time{}, blob)
				if response.Code != http.StatusPartialContent || !bytes.Equal(response.Body.Bytes(), content[1048570:1048590]) {
					t.Errorf("the response is %d, %q", response.Code, response.Body)
				}
			})
		})
	}
}

// damageBlob flips a byte in the only blob file of the file storage at path.
func damageBlob(t *testing.T, path string, offset int) {
	testutil.Must(t, filepath.WalkDir(path+".blobs", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".blob") {
			return err
		}
		content := must(os.ReadFile(name))(t)
		content[offset] ^= 1
		return errors.Join(os.Chmod(name, 0o600), os.WriteFile(name, content, 0o600))
	}))
}

func TestRangeChecksOnlyItsOwnBlocks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for path, s := range map[string]storage.Storage{
		"file":   openFile(t, filepath.Join(dir, "file"), false),
		"mirror": mirrorOf(t, fileBackend(dir, "mirror")),
		"codec":  mirrorOf(t, raidstorage.WithCodec(fileBackend(dir, "codec"), markedRecords{})),
	} {
		content := storeRandomBlob(t, s, 2*mib+5000)
		damageBlob(t, filepath.Join(dir, path), mib+1)
		viewBlob(t, s, func(blob storage.BlobReader) {
			if size, err := blob.Size(); err != nil || size != int64(len(content)) {
				t.Errorf("%s: the size is %d, %v", path, size, err)
			}
			wantRange(t, blob, content, 2*mib+10, 100)
			wantRange(t, blob, content, 10, 100)
			if got, err := readRange(blob, mib+500, 100); err == nil {
				t.Errorf("%s: a damaged block was served: %x", path, got)
			}
		})
	}
}

func TestRangeOfADamagedBlockIsRepaired(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := mirrorOf(t, fileBackend(dir, "a"), fileBackend(dir, "b"))
	content := storeRandomBlob(t, m, 2*mib+5000)
	damageBlob(t, filepath.Join(dir, "a"), mib+550)
	viewBlob(t, m, func(blob storage.BlobReader) { wantRange(t, blob, content, mib+500, mib) })
}

// blobWrapper is a storage whose blob readers pass through wrap.
type blobWrapper struct {
	storage.Forwarder
	wrap func(io.ReadSeekCloser) io.ReadCloser
}

func (w blobWrapper) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	blob, err := w.Forwarder.OpenBlob(ctx, oid, serial)
	if err != nil {
		return nil, err
	}
	return w.wrap(blob.(io.ReadSeekCloser)), nil
}

// hookedBlob calls its hooks, if they are set, instead of Read and Seek.
type hookedBlob struct {
	io.ReadSeekCloser
	read func([]byte) (int, error)
	seek func(offset int64, whence int) (int64, error)
}

func (b hookedBlob) Read(p []byte) (int, error) {
	if b.read != nil {
		return b.read(p)
	}
	return b.ReadSeekCloser.Read(p)
}

func (b hookedBlob) Seek(offset int64, whence int) (int64, error) {
	if b.seek != nil {
		return b.seek(offset, whence)
	}
	return b.ReadSeekCloser.Seek(offset, whence)
}

func wrappedBackend(name string, wrap func(io.ReadSeekCloser) io.ReadCloser) storage.Backend {
	db := memstorage.New(name)
	return storage.Backend{Name: name, Open: func(context.Context) (storage.Storage, error) {
		return blobWrapper{storage.Forwarder{Inner: db.Another(name)}, wrap}, nil
	}}
}

func brokenReads(blob io.ReadSeekCloser) io.ReadCloser {
	return hookedBlob{ReadSeekCloser: blob, read: iotest.ErrReader(errors.New("bad sector")).Read}
}

func TestRangeContinuesOnAnotherBackendWithoutReadingItsBeginning(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var bytesRead atomic.Int64
		counting := func(blob io.ReadSeekCloser) io.ReadCloser {
			return hookedBlob{ReadSeekCloser: blob, read: func(p []byte) (int, error) {
				n, err := blob.Read(p)
				bytesRead.Add(int64(n))
				return n, err
			}}
		}
		m := mirrorOf(t, wrappedBackend("a", brokenReads), wrappedBackend("b", counting))
		content := storeRandomBlob(t, m, 50000)
		viewBlob(t, m, func(blob storage.BlobReader) {
			bytesRead.Store(0)
			wantRange(t, blob, content, 40000, 100)
		})
		if n := bytesRead.Load(); n != 100 {
			t.Errorf("the second backend has read %d bytes", n)
		}
	})
}

// breakingMidway fails after 1,000 bytes.
func breakingMidway(blob io.ReadSeekCloser) io.ReadCloser {
	start := io.MultiReader(io.LimitReader(blob, 1000), iotest.ErrReader(errors.New("bad sector")))
	return hookedBlob{ReadSeekCloser: blob, read: start.Read}
}

// fileWithHeader returns a file that holds a header and blob, and is positioned after the header.
func fileWithHeader(t *testing.T, header string, blob io.ReadCloser) io.ReadSeekCloser {
	file := bytes.NewReader(append([]byte(header), must(io.ReadAll(blob))(t)...))
	must(file.Seek(int64(len(header)), io.SeekStart))(t)
	return struct {
		io.ReadSeeker
		io.Closer
	}{file, blob}
}

func TestRangesExcludeTheHeaderOfABlobsFile(t *testing.T) {
	t.Parallel()
	plain := func(t *testing.T) storage.Backend {
		return wrappedBackend("b", func(blob io.ReadSeekCloser) io.ReadCloser { return fileWithHeader(t, "header", blob) })
	}
	for name, open := range map[string]func(*testing.T) storage.Storage{
		"alone":       func(t *testing.T) storage.Storage { return must(plain(t).Open(t.Context()))(t) },
		"in a mirror": func(t *testing.T) storage.Storage { return mirrorOf(t, plain(t)) },
		"after the failure of a backend with another header": func(t *testing.T) storage.Storage {
			breaking := func(blob io.ReadSeekCloser) io.ReadCloser { return breakingMidway(fileWithHeader(t, "v2", blob)) }
			return mirrorOf(t, wrappedBackend("a", breaking), plain(t))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := open(t)
			content := storeRandomBlob(t, s, 50000)
			viewBlob(t, s, func(blob storage.BlobReader) {
				wantRange(t, blob, content, 0, 100)
				wantRange(t, blob, content, 40000, 2000)
				wantRange(t, blob, content, 0, 100)
				if size, err := blob.Size(); err != nil || size != int64(len(content)) {
					t.Errorf("the size is %d, %v", size, err)
				}
			})
		})
	}
}

func TestReadFromTheStartContinuesWithoutSeeking(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		decoding := func(blob io.ReadSeekCloser) io.ReadCloser { // it inherits the Seek of its file
			file := strings.NewReader(hex.EncodeToString(must(io.ReadAll(blob))(t)))
			return struct {
				io.Reader
				io.Seeker
				io.Closer
			}{hex.NewDecoder(file), file, blob}
		}
		m := mirrorOf(t, wrappedBackend("a", breakingMidway), wrappedBackend("b", decoding))
		content := storeRandomBlob(t, m, 50000)
		viewBlob(t, m, func(blob storage.BlobReader) { wantRange(t, blob, content, 0, len(content)) })
	})
}

func TestRangeDoesNotEndEarlyOnAShorterCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var failing atomic.Bool
		breaking := func(blob io.ReadSeekCloser) io.ReadCloser {
			return hookedBlob{ReadSeekCloser: blob, read: func(p []byte) (int, error) {
				if failing.Load() {
					return 0, errors.New("bad sector")
				}
				return blob.Read(p)
			}}
		}
		cut := func(blob io.ReadSeekCloser) io.ReadCloser {
			if !failing.Load() {
				return blob
			}
			return struct {
				io.ReadSeeker
				io.Closer
			}{io.NewSectionReader(blob.(io.ReaderAt), 0, 1000), blob}
		}
		m := mirrorOf(t, wrappedBackend("a", breaking), wrappedBackend("b", cut))
		storeRandomBlob(t, m, 50000)
		viewBlob(t, m, func(blob storage.BlobReader) {
			failing.Store(true)
			if got, err := readRange(blob, 40000, 100); err == nil {
				t.Errorf("the range has %d bytes, and no error", len(got))
			}
		})
	})
}

func TestSeekThatFailsOrHangsOnlyCostsTime(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ hangs, atOpening bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		synctest.Test(t, func(t *testing.T) {
			released := make(chan struct{})
			defer close(released)
			seek := func(offset int64, whence int) (int64, error) {
				if readers.IsQuery(offset, whence) && !c.atOpening {
					return 0, nil
				}
				if c.hangs {
					<-released
				}
				return 0, errors.New("cannot seek")
			}
			wrap := func(blob io.ReadSeekCloser) io.ReadCloser { return hookedBlob{ReadSeekCloser: blob, seek: seek} }
			m := mirrorOf(t, wrappedBackend("a", wrap), memstorage.Backend("b"))
			content := storeRandomBlob(t, m, 50000)
			viewBlob(t, m, func(blob storage.BlobReader) {
				wantRange(t, blob, content, 40000, 100)
				wantRange(t, blob, content, 100, 100)
			})
			if state := m.Status().Backends[0].State; !c.hangs && state != raidstorage.StateInSync {
				t.Errorf("a backend that cannot seek is %v", state)
			}
		})
	}
}

func TestBlobThatIsPackedBeforeItsReopeningIsAConflict(t *testing.T) {
	t.Parallel()
	db := memstorage.New("db")
	s := blobWrapper{storage.Forwarder{Inner: db}, func(blob io.ReadSeekCloser) io.ReadCloser { return io.NopCloser(blob) }}
	content := storeRandomBlob(t, s, 1000)
	viewBlob(t, s, func(blob storage.BlobReader) {
		wantRange(t, blob, content, 500, 100)
		storeRandomBlob(t, s, 10)
		testutil.Must(t, db.Pack(t.Context(), storage.PackOptions{Through: must(db.LastTID(t.Context()))(t)}))
		if _, err := readRange(blob, 0, 100); !errtype.Is[*storage.ReadConflictError](err) {
			t.Errorf("the read returned %v", err)
		}
	})
}

func TestStatAndOpenBlobSeeTheChangesOfTheirTransaction(t *testing.T) {
	t.Parallel()
	s := memstorage.New("db")
	storeRandomBlob(t, s, 10)
	must(storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
		want := func(want storage.ObjectInfo) {
			t.Helper()
			if got, err := tx.Stat(withBlob); err != nil || got != want {
				t.Errorf("Stat returned %+v, %v; want %+v", got, err, want)
			}
		}
		for oid := range storage.OID(100) { // so that the next Put guesses that its object is new
			put(tx, 100+oid, "new")
		}
		put(tx, withBlob, "abc")
		want(storage.ObjectInfo{Size: 3, BlobSize: 10})
		testutil.Must(t, tx.PutBlob(withBlob, []byte("ab"), strings.NewReader("content"), 7))
		want(storage.ObjectInfo{Size: 2, BlobSize: 7})
		testutil.Must(t, iotest.TestReader(must(tx.OpenBlob(withBlob))(t), []byte("content")))
		put(tx, withBlob, "")
		if _, err := tx.Stat(withBlob); !errors.Is(err, storage.ErrNotFound) {
			t.Errorf("Stat of a deleted object returned %v", err)
		}
		put(tx, withBlob, "a")
		want(storage.ObjectInfo{Size: 1, BlobSize: -1})
		return nil
	}))(t)
}

func TestStatAndHistoryCountAsReads(t *testing.T) {
	t.Parallel()
	for name, read := range map[string]func(*storage.Tx){
		"Stat": func(tx *storage.Tx) { must(tx.Stat(1))(t) },
		"History": func(tx *storage.Tx) {
			for range tx.History(1) {
				break
			}
		},
	} {
		s := memstorage.New("db")
		storagetest.Commit(t, s, objects{1: "a"})
		attempts := 0
		must(storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
			read(tx)
			if attempts++; attempts == 1 {
				storagetest.Commit(t, s, objects{1: "b"})
			}
			return tx.Put(2, []byte("derived"))
		}))(t)
		if attempts != 2 {
			t.Errorf("%s: the transaction ran %d times", name, attempts)
		}
	}
}

func TestHistoryReportsAPackThatHasPassedTheSnapshot(t *testing.T) {
	t.Parallel()
	s := file(t).user
	for range 20 {
		storagetest.Commit(t, s, objects{1: "old"})
	}
	err := storage.View(t.Context(), s, func(tx *storage.Tx) error {
		packed := false
		for _, err := range tx.History(1) {
			if err == nil && !packed {
				through := storagetest.Commit(t, s, objects{1: "new"})
				testutil.Must(t, storage.Forwarder{Inner: s}.Pack(t.Context(), storage.PackOptions{Through: through}))
				packed = true
			}
		}
		return nil
	})
	if !errtype.Is[*storage.ReadConflictError](err) {
		t.Errorf("the view returned %v", err)
	}
}

func TestMirrorCommitsAnUploadWithoutASecondSpool(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	temp := filepath.Join(dir, "temp")
	m := must(raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, TempDir: temp, Backends: []storage.Backend{fileBackend(dir, "a"), fileBackend(dir, "b")},
	}))(t)
	defer m.Close()
	wrapped := storage.Forwarder{Inner: m}
	testutil.Must(t, os.MkdirAll(temp, 0o700))
	upload := must(raidstorage.Spool(t.Context(), wrapped, strings.NewReader("content")))(t)
	testutil.Must(t, os.Remove(temp)) // the file has no name
	if _, err := raidstorage.Spool(t.Context(), wrapped, strings.NewReader("content")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without the mirror's temporary directory, Spool returned %v", err)
	}
	store := func(size int64) error {
		_, err := storage.Transact(t.Context(), m, storage.Meta{}, func(tx *storage.Tx) error {
			return tx.PutBlob(withBlob, []byte("record"), upload, size)
		})
		return err
	}
	testutil.Must(t, store(upload.Size()))
	testutil.Must(t, store(4))
	testutil.Must(t, os.Mkdir(temp, 0o700))
	if err := store(upload.Size() + 1); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a size beyond the upload caused %v", err)
	}
	testutil.Must(t, errors.Join(upload.Close(), upload.Close()))
	if err := store(upload.Size()); !errors.Is(err, fs.ErrClosed) {
		t.Errorf("a closed upload caused %v", err)
	}
	viewBlob(t, m, func(blob storage.BlobReader) { wantRange(t, blob, []byte("cont"), 0, 100) })
	for _, b := range m.Status().Backends {
		if b.State != raidstorage.StateInSync {
			t.Errorf("backend %s is %v", b.Name, b.State)
		}
	}
}

func TestInterruptedUploadIsNotSpooled(t *testing.T) {
	t.Parallel()
	body := io.MultiReader(strings.NewReader("a part"), iotest.ErrReader(io.ErrUnexpectedEOF))
	if upload, err := raidstorage.Spool(t.Context(), memstorage.New("db"), body); upload != nil || !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("Spool returned %v, %v", upload, err)
	}
}

// deferredPut is an attachment that writes object 1 when it is flushed.
type deferredPut struct {
	tx   *storage.Tx
	data string
}

func (d *deferredPut) Flush() error { return d.tx.Put(1, []byte(d.data)) }

func TestAttachmentIsSharedAndFlushedBeforeTheCommit(t *testing.T) {
	t.Parallel()
	s, api := memstorage.New("db"), opening.Private[*storage.Tx]()
	add := func(tx *storage.Tx) error {
		for _, part := range []string{"a", "b"} {
			put, _ := api.Attached(tx, false, func(tx *storage.Tx, _ *struct{}, _ peekFunc) *deferredPut {
				return &deferredPut{tx: tx}
			})
			put.data += part
		}
		return nil
	}
	must(storage.Transact(t.Context(), s, storage.Meta{}, add))(t)
	if got := must(storage.Load(t.Context(), s, 1))(t).Data; string(got) != "ab" {
		t.Errorf("the object is %q", got)
	}
	if err := storage.View(t.Context(), s, add); !errtype.Is[*storage.ReadOnlyError](err) {
		t.Errorf("a view whose flush has failed returned %v", err)
	}
}
