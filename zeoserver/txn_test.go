package zeoserver_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// refused votes on a transaction that must fail, and then commits on the same connection. It
// returns the error message.
func (c *client) refused(class string, txn int64) string {
	c.t.Helper()
	e := c.fails(class, "vote", number(txn))
	c.must("tpc_abort", number(txn))
	c.commit(write{1000 + uint64(txn), 0, "x"})
	return e.Error()
}

func TestUnwritableTempDirFailsOnlyItsTransaction(t *testing.T) {
	t.Parallel()
	none := filepath.Join(t.TempDir(), "none", "none")
	srv := serve(t, zeoserver.Config{TempDir: none, StageMemoryBytes: 1 << 10})
	c := srv.connect(t)
	c.tpcBegin(1)
	c.storeBlob(1, 1, 0, "record", spooledBlob("the blob"))
	if got := c.refused(zeowire.ClassStorage, 1); !strings.Contains(got, none) {
		t.Errorf("the error does not name the temporary directory: %s", got)
	}
	c.stage(2, write{2, 0, strings.Repeat("x", 1<<20)}, write{3, 0, "y"})
	if got := c.refused(zeowire.ClassStorage, 2); !strings.Contains(got, none) {
		t.Errorf("the error does not name the temporary directory: %s", got)
	}
	if v, e := c.call("loadBefore", oid(3), tid(storage.MaxTID)); e == nil {
		t.Errorf("an object of a refused transaction is %v", v)
	}
}

func TestARecordAboveTheLimitFailsOneTransaction(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{MaxFrameBytes: 1 << 20})
	c := srv.connect(t)
	c.stage(1, write{1, 0, strings.Repeat("x", 2<<20)}, write{2, 0, "y"})
	if got := c.refused(zeowire.ClassStorage, 1); !strings.Contains(got, "max-message-size") {
		t.Errorf("the error does not name max-message-size: %s", got)
	}
	c.w.Message(zeowire.Call(zeowire.IntID(1), "ping", zeowire.Bytes(make([]byte, 2<<20))))
	c.nc.Write(c.w.Bytes()) // may fail, because the server need not read all of it
	c.closed()
	srv.logged(t, "max-message-size")
}

func TestSharedBlobIsRefusedWithoutASharedDirectory(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	c.tpcBegin(1)
	c.queue("storea", oid(1), tid(0), data("record"), number(1))
	c.queue("storeBlobShared", oid(1), tid(0), data("record"), text("x.tmp"), number(1))
	if got := c.refused(zeowire.ClassUnsupported, 1); !strings.Contains(got, "shared-blob-dir") {
		t.Errorf("the error does not name shared-blob-dir: %s", got)
	}
	srv.logged(t, "shared-blob-dir")
}

func TestASharedBlobIsARegularFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, err := filestorage.Open(context.Background(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	if err != nil {
		t.Fatal(err)
	}
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}).connect(t)
	secret := filepath.Join(dir, "secret.tmp")
	if err := os.WriteFile(secret, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	kinds := map[string]func(path string) error{
		"a pipe":      func(path string) error { return syscall.Mkfifo(path, 0o600) },
		"a link":      func(path string) error { return os.Symlink(secret, path) },
		"a directory": func(path string) error { return os.Mkdir(path, 0o700) },
		"nothing":     func(string) error { return nil },
		"in a folder that is a link": func(path string) error {
			if err := os.Remove(filepath.Dir(path)); err != nil {
				return err
			}
			return os.Symlink(dir, filepath.Dir(path))
		},
	}
	txn := int64(0)
	for kind, makeOne := range kinds {
		txn++
		folder, err := s.BlobFolder(storage.OID(txn))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.MkdirAll(folder, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := makeOne(filepath.Join(folder, "secret.tmp")); err != nil {
			t.Fatal(err)
		}
		c.tpcBegin(txn)
		c.queue("storeBlobShared", oid(uint64(txn)), tid(0), data(emptyRecord), text("secret.tmp"), number(txn))
		if got := c.refused(zeowire.ClassStorage, txn); !strings.Contains(got, "secret.tmp") && !strings.Contains(got, folder) {
			t.Errorf("%s: the error names neither the file nor its directory: %s", kind, got)
		}
	}
	if b, err := os.ReadFile(secret); string(b) != "secret" {
		t.Errorf("a file that a link names is %q, %v", b, err)
	}
}

// Metadata is stored byte for byte, and clients get it in a form that they can read.
func TestMetadataIsStoredVerbatimAndReadableByClients(t *testing.T) {
	t.Parallel()
	// {"n": 2**70, "s": {1}} and {"n": datetime.date(2026, 12, 18)}, by zodbpickle
	for _, pickled := range []string{
		"\x80\x03}(X\x01\x00\x00\x00n\x8a\x09\x00\x00\x00\x00\x00\x00\x00\x00\x40X\x01\x00\x00\x00scbuiltins\nset\n]K\x01a\x85Ru.",
		"\x80\x03}X\x01\x00\x00\x00ncdatetime\ndate\nC\x04\x07\xea\x0c\x12\x85Rs.",
	} {
		dict, err := (&zeowire.Decoder{Encoding: zeowire.Pickle}).Value([]byte(pickled))
		if err != nil {
			t.Fatal(err)
		}
		for _, sent := range []zeowire.Value{dict, data(pickled)} {
			s := memstorage.New("mem")
			c := serve(t, serving(s)).connect(t)
			c.queue("tpc_begin", number(1), data("u"), data("d"), sent, zeowire.None(), text(" "))
			c.queue("storea", oid(1), tid(0), data("x"), number(1))
			c.must("vote", number(1))
			c.must("tpc_finish", number(1))
			for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
				if err != nil || string(txn.Extension) != pickled {
					t.Errorf("the extension is %q, %v", txn.Extension, err)
				}
			}
			id := c.must("iterator_start", zeowire.None(), zeowire.None())
			items, _ := c.must("iterator_next", id).Items()
			whole, _ := items[4].Get(zeowire.WholeExtension)
			if b, _ := whole.Bytes(); !bytes.Equal(b, []byte(pickled)) || !items[4].ReadBy(zeowire.Pickle, false) {
				t.Errorf("the iterated extension is %v", items[4])
			}
			entries, _ := c.must("undoInfo", number(0), number(-9), zeowire.None()).Items()
			if n, ok := entries[0].Get("n"); !ok || n.IsNone() || !entries[0].ReadBy(zeowire.Pickle, false) {
				t.Errorf("the undo log has %v", entries)
			}
		}
	}
}

func TestAWrongArgumentOfAnAsyncCallFailsOnlyItsTransaction(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	id, short, record := number(1), data("short"), data("x")
	for name, test := range map[string]struct {
		method, class string
		args          []zeowire.Value
	}{
		"tid as undo id": {"undoa", zeowire.ClassUndo, []zeowire.Value{tid(1), id}},
		"undo id":        {"undoa", zeowire.ClassTypeError, []zeowire.Value{number(1), id}},
		"oid":            {"storea", zeowire.ClassTypeError, []zeowire.Value{short, tid(0), record, id}},
		"record":         {"storea", zeowire.ClassTypeError, []zeowire.Value{oid(1), tid(0), number(1), id}},
		"read serial":    {"checkCurrentSerialInTransaction", zeowire.ClassTypeError, []zeowire.Value{oid(1), short, id}},
		"deleted oid":    {"deleteObject", zeowire.ClassTypeError, []zeowire.Value{number(1), tid(0), id}},
		"back pointer":   {"restorea", zeowire.ClassTypeError, []zeowire.Value{oid(1), tid(1), record, short, id}},
		"blob":           {"storeBlobEnd", zeowire.ClassTypeError, []zeowire.Value{short, tid(0), record, id}},
		"shared blob":    {"storeBlobShared", zeowire.ClassTypeError, []zeowire.Value{short, tid(0), record, text("x.tmp"), id}},
		"tid":            {"tpc_begin", zeowire.ClassTypeError, []zeowire.Value{id, data(""), data(""), zeowire.Dict(), short, text(" ")}},
		"status":         {"tpc_begin", zeowire.ClassTypeError, []zeowire.Value{id, data(""), data(""), zeowire.Dict(), zeowire.None(), text("")}},
	} {
		t.Run(name, func(t *testing.T) {
			c := srv.connect(t)
			if test.method != "tpc_begin" {
				c.tpcBegin(1)
			}
			if test.method == "storeBlobEnd" {
				c.queue("storeBlobStart")
			}
			c.queue(test.method, test.args...)
			c.queue("storea", oid(2), tid(0), record, id)
			c.fails(test.class, "vote", id)
			c.stage(2, write{2, 0, "y"})
			c.must("vote", number(2))
			c.must("tpc_abort", number(2))
		})
	}
}

func TestALabelNeedNotBeAString(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	c.queue("set_client_label", number(8081))
	c.must("ping")
	if got := srv.Clients()[0].Label; got != "8081" {
		t.Errorf("the label is %q", got)
	}
}

func TestAnAsyncCallThatClosesTheConnectionIsLoggedWithItsCause(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	c.queue("storeBlobChunk", data("x"))
	c.flush()
	c.closed()
	srv.logged(t, "no blob is being stored")
}
