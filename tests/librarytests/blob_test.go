package librarytests

// This file has the blobs that are lost, or whose records do not show them.

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

const (
	blobPickle  = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."
	otherPickle = "\x80\x03capp\nDocument\nq\x00.\x80\x03N."
	noPickle    = "plain text"
)

func (e env) tryPutBlob(oid storage.OID, record, blob string) (storage.TID, error) {
	return storage.Transact(e.ctx, e.owner, storage.Meta{}, func(tx *storage.Tx) error {
		return tx.PutBlob(oid, []byte(record), strings.NewReader(blob), int64(len(blob)))
	})
}

func (e env) putBlob(oid storage.OID, record, blob string) storage.TID {
	e.Helper()
	return must(e.tryPutBlob(oid, record, blob))(e.T)
}

func readAll(blob io.ReadCloser, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer blob.Close()
	data, err := io.ReadAll(blob)
	return string(data), err
}

// firstBlob returns the blob of the first record of txn, or "" if that has none.
func (e env) firstBlob(txn *storage.Transaction) (string, error) {
	for rec, err := range txn.Records {
		if err != nil || rec.OpenBlob == nil {
			return "", err
		}
		return readAll(rec.OpenBlob(e.ctx))
	}
	return "", nil
}

func (e env) blobAt(s storage.Storage, oid storage.OID, tid storage.TID) (blob string, err error) {
	err = storage.ViewAt(e.ctx, s, tid, func(tx *storage.Tx) error {
		blob, err = readAll(tx.OpenBlob(oid))
		return err
	})
	return blob, err
}

// loseBlobs removes the blob files of the data file at path.
func loseBlobs(t *testing.T, path string) {
	files := must(filepath.Glob(path + ".blobs" + strings.Repeat("/0x*", 8) + "/*.blob"))(t)
	if len(files) == 0 {
		t.Fatal("there are no blob files")
	}
	for _, name := range files {
		testutil.Must(t, os.Remove(name))
	}
}

func TestBlobThatOneReplicaHasLostComesFromAnother(t *testing.T) {
	t.Parallel()
	for _, record := range []string{blobPickle, otherPickle, noPickle} {
		for _, loser := range []string{"one", "two"} {
			s := newSite(t, server)
			e := newEnv(t, &database{owner: s.mirror})
			start := e.commit(objects{1: "a"})
			tid := e.putBlob(2, record, "blob")
			if loseBlobs(t, s.path(loser)); record == noPickle {
				testutil.Must(t, os.RemoveAll(s.path(loser)+".blobs/0x00"))
			}
			client := connect(t, zeoclient.Options{Addresses: []string{s.path("zeo")}})
			for _, e.user = range []storage.Storage{s.mirror, s.mirror, client, client} {
				fed := must(e.firstBlob(e.follow(start).want(tid)))(t)
				backup := memstorage.New("copy")
				must(e.copyTo(backup))(t)
				if copied, err := e.blobAt(backup, 2, tid); fed != "blob" || copied != "blob" {
					t.Fatalf("with the record %q, the feed has %q, and the copy %q, %v", record, fed, copied, err)
				}
			}
		}
	}
}

// beginning calls a function before each transaction.
type beginning struct {
	storage.Forwarder
	before func()
}

func (b beginning) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	b.before()
	return b.Inner.Begin(ctx, meta)
}

// Without rule E9: The first revision arrives without its blob.
func checkPackedBlobs(e env) {
	for _, record := range []string{blobPickle, otherPickle, noPickle} {
		if _, err := e.tryPutBlob(40, record, "zero"); record != blobPickle && e.python {
			if !errtype.Is[*storage.UnsupportedError](err) {
				e.Errorf("PutBlob with the record %q returned %v", record, err)
			}
			_, err = storage.Transact(e.ctx, e.owner, storage.Meta{}, func(tx *storage.Tx) error { return tx.Put(40, []byte(record)) })
			if !errtype.Is[*storage.UnsupportedError](err) {
				e.Errorf("Put of the record %q over a blob returned %v", record, err)
			}
			continue
		}
		feed := e.follow(e.commit(objects{1: "a"}))
		first, second := e.putBlob(40, record, "one"), e.putBlob(40, record, "two")
		txn := feed.want(first)
		e.pack(second)
		if blob, err := e.firstBlob(txn); blob != "one" && !isOvertaken(err) {
			e.Errorf("with the record %q, the feed has the blob %q, %v", record, blob, err)
		}
		for _, allow := range []bool{false, true} {
			backup := memstorage.New("copy")
			must(e.copyTo(backup))(e.T)
			first, second = e.putBlob(40, record, "one"), e.putBlob(40, record, "two")
			packed := false
			dst := beginning{storage.Forwarder{Inner: backup}, func() {
				if !packed {
					packed = true
					e.pack(second)
				}
			}}
			if _, err := raidstorage.Copy(e.ctx, dst, e.user, raidstorage.CopyOptions{AllowMissingBlobs: allow}); !isOvertaken(err) {
				if blob, _ := e.blobAt(backup, 40, first); err != nil || blob != "one" {
					e.Errorf("with the record %q, Copy returned %v, and the blob %q", record, err, blob)
				}
			}
		}
	}
	e.commit(objects{40: ""})
}

func TestZODBBlobWithoutAFileIsAnError(t *testing.T) {
	t.Parallel()
	e := newEnv(t, file(t))
	refused := func(what, want string, fn func(*storage.Tx) error) {
		t.Helper()
		_, err := storage.Transact(e.ctx, e.user, storage.Meta{}, fn)
		if !errtype.Is[*storage.InvalidError](err) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s returned %v", what, err)
		}
	}
	put := func(tx *storage.Tx) error { return tx.Put(1, []byte(blobPickle)) }
	refused("Put of a new object", "use PutBlob", put)
	tid := e.putBlob(1, blobPickle, "blob")
	refused("Put after Delete", "use PutBlob", func(tx *storage.Tx) error { _ = tx.Delete(1); return put(tx) })
	loseBlobs(t, e.user.Name())
	refused("Put", "is lost", put)
	if _, err := e.blobAt(e.user, 1, tid); !errtype.Is[*storage.InvalidError](err) || errtype.Is[*storage.NotFoundError](err) {
		t.Errorf("OpenBlob returned %v", err)
	}
	if blob, err := e.blobAt(e.user, 1, e.putBlob(1, blobPickle, "new")); blob != "new" {
		t.Errorf("the replaced blob is %q, %v", blob, err)
	}
}
