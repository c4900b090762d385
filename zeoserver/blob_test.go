package zeoserver_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// The clients of Plone 5.1 and 5.2 announce a blob while most of the previous one is still to be
// sent.
func TestSeveralLargeBlobsOfOneTransaction(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	blobs := []string{"the first one", "", "the third one"}
	end := func(o uint64) { c.queue("storeBlobEnd", oid(o), tid(0), data("record"), number(1)) }
	c.tpcBegin(1)
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data(blobs[0][:5]))
	c.queue("storeBlobStart")
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data(blobs[0][5:]))
	end(1)
	end(2)
	c.queue("storeBlobChunk", data(blobs[2]))
	end(3)
	c.must("vote", number(1))
	serial, _ := c.must("tpc_finish", number(1)).TID()
	for i, want := range blobs {
		if got := c.loadBlob(uint64(i+1), serial); string(got) != want {
			t.Errorf("blob %d is %q, want %q", i+1, got, want)
		}
	}
}

// ZEO's client keeps a partial download, and appends the whole blob to it when it retries.
func TestShutdownCompletesABlobDownload(t *testing.T) {
	inBubble(t, 0, func(b *bubble) {
		const size = 17 << 20 // more than one message
		c, _ := b.connect(zeowire.Pickle, "Z5")
		c.tpcBegin(1)
		c.storeBlob(1, 1, 0, "record", make([]byte, size))
		c.must("vote", number(1))
		serial, _ := c.must("tpc_finish", number(1)).TID()
		id := c.begin("sendBlob", oid(1), tid(serial))
		c.nextAsync("receiveBlobStart")
		b.all.Go(func() {
			if err := b.srv.Shutdown(b.t.Context()); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		got := 0
		for m := c.message(); m.ID != id || !m.IsReply(); m = c.message() {
			if args, _ := m.Args.Items(); m.Name == "receiveBlobChunk" {
				part, _ := args[2].Bytes()
				got += len(part)
			}
		}
		if got != size {
			t.Errorf("got %d bytes of %d", got, size)
		}
		c.closed()
	})
}

// A client that fails to read its file starts the next blob without ending the current one. The
// partial data must not end up in the next blob.
func TestAbortedUploadDoesNotCorruptTheNextBlob(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	c.tpcBegin(1)
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data("AAAA"))
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data("BBBB"))
	c.queue("storeBlobEnd", oid(2), tid(0), data("record"), number(1))
	if _, refused := c.call("vote", number(1)); refused == nil {
		t.Error("the transaction was accepted")
	}
}

// NFS reports a full disk only when the file is closed, and the blob is then incomplete.
func TestBlobWhoseFileFailsToCloseIsNotCommitted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	srv := serve(t, zeoserver.Config{TempDir: dir})
	c := srv.connect(t)
	c.tpcBegin(1)
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", zeowire.Bytes(spooledBlob("blob")))
	c.must("ping")
	if err := zeoserver.CloseUpload(srv.Server); err != nil {
		t.Fatal(err)
	}
	c.queue("storeBlobEnd", oid(1), tid(0), data("record"), number(1))
	if _, refused := c.call("vote", number(1)); refused == nil {
		t.Error("the transaction was accepted")
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
		t.Errorf("the temporary directory has %v, %v", files, err)
	}
}

// The sums are those of the bytes that have arrived, so they show what happens to the temporary file.
func TestUploadThatDecaysBeforeItsVoteIsNotServed(t *testing.T) {
	t.Parallel()
	dir, temp := t.TempDir(), t.TempDir()
	file, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	if err != nil {
		t.Fatal(err)
	}
	c := serve(t, zeoserver.Config{TempDir: temp, Storages: map[string]storage.Storage{"1": file}}).connect(t)
	c.tpcBegin(1)
	c.storeBlob(1, 1, 0, "record", spooledBlob("good"))
	c.must("ping")
	uploads, _ := filepath.Glob(filepath.Join(temp, "*"))
	if len(uploads) != 1 || os.WriteFile(uploads[0], spooledBlob("gXod"), 0o600) != nil {
		t.Fatalf("cannot damage the upload among %q", uploads)
	}
	large := bytes.Repeat([]byte("several chunks"), 100_000)
	c.storeBlob(1, 2, 0, "record", large)
	c.must("vote", number(1))
	serial, _ := c.must("tpc_finish", number(1)).TID()
	if _, refused := c.call("sendBlob", oid(1), tid(serial)); refused == nil {
		t.Error("the damaged blob was sent")
	}
	if !bytes.Equal(c.loadBlob(2, serial), large) {
		t.Error("the intact blob differs")
	}
}

// An upload waits on one disk. If that disk damages it, no replica would be intact.
func TestUploadThatDecaysBeforeItIsCopiedFailsItsVote(t *testing.T) {
	t.Parallel()
	file := func(t *testing.T) storage.Storage {
		dir := t.TempDir()
		s, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	memory := func(*testing.T) storage.Storage { return memstorage.New("memory") }
	mirrorWith := func(second func(*testing.T) storage.Storage) func(*testing.T) storage.Storage {
		return func(t *testing.T) storage.Storage {
			cfg := raidstorage.Config{StateDir: t.TempDir()}
			for i, s := range []storage.Storage{file(t), second(t)} {
				open := func(context.Context) (storage.Storage, error) { return s, nil }
				cfg.Backends = append(cfg.Backends, storage.Backend{Name: strconv.Itoa(i), Open: open})
			}
			m, err := raidstorage.Open(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			return m
		}
	}
	for name, open := range map[string]func(*testing.T) storage.Storage{
		"a backend copies it before the vote": mirrorWith(file),
		"a backend copies it with the vote":   mirrorWith(memory),
		"the storage copies it with the vote": memory,
	} {
		t.Run(name, func(t *testing.T) {
			s, temp := open(t), t.TempDir()
			c := serve(t, zeoserver.Config{TempDir: temp, Storages: map[string]storage.Storage{"1": s}}).connect(t)
			c.tpcBegin(1)
			c.storeBlob(1, 1, 0, "record", spooledBlob("good"))
			c.must("ping")
			uploads, _ := filepath.Glob(filepath.Join(temp, "*"))
			if len(uploads) != 1 || os.WriteFile(uploads[0], spooledBlob("gXod"), 0o600) != nil {
				t.Fatalf("cannot damage the upload among %q", uploads)
			}
			if _, refused := c.call("vote", number(1)); refused == nil {
				t.Fatal("the vote has accepted the damaged blob")
			}
			c.must("tpc_abort", number(1))

			c.tpcBegin(2)
			c.storeBlob(2, 1, 0, "record", spooledBlob("good"))
			c.must("vote", number(2))
			serial, _ := c.must("tpc_finish", number(2)).TID()
			if got := c.loadBlob(1, serial); !bytes.Equal(got, spooledBlob("good")) {
				t.Errorf("the repeated upload reads %.20q", got)
			}
			if m, ok := s.(*raidstorage.Mirror); ok {
				for _, b := range m.Status().Backends {
					if b.Counters.Faults > 0 {
						t.Errorf("backend %s was blamed: %s", b.Name, b.Reason)
					}
				}
			}
		})
	}
}

// Other clients commit while the storage copies an upload. The uploading client's later
// transactions stay in order.
func TestUploadDoesNotBlockOtherClients(t *testing.T) {
	t.Parallel()
	for name, resolve := range map[string]bool{"clients resolve conflicts": true, "they do not": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			file, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
			if err != nil {
				t.Fatal(err)
			}
			slow := storagetest.Faulty(file)
			srv := serve(t, zeoserver.Config{ClientConflictResolution: resolve, Storages: map[string]storage.Storage{"1": slow}})
			uploader, other := srv.connect(t), srv.connect(t)
			slow.Inject(storagetest.Fault{Call: storagetest.CallTakeBlobs, Kind: storagetest.Hang})

			uploader.tpcBegin(1)
			uploader.storeBlob(1, 1, 0, "record", []byte("large"))
			uploader.send("vote", number(1))
			upload := uploader.send("tpc_finish", number(1))
			uploader.stage(2, write{2, 0, "behind it"})
			uploader.send("vote", number(2))
			behind := uploader.send("tpc_finish", number(2))
			uploader.flush()
			if err := slow.WaitFor(t.Context(), storagetest.CallTakeBlobs, 1); err != nil {
				t.Fatal(err)
			}
			before := other.commit(write{3, 0, "small"})
			slow.Release()
			first, _ := uploader.reply(upload).Args.TID()
			second, _ := uploader.reply(behind).Args.TID()
			if before >= first || first >= second {
				t.Errorf("the small transaction is %v, the upload %v, what came behind it %v", before, first, second)
			}
			blob, err := file.OpenBlob(t.Context(), 1, first)
			if err != nil {
				t.Fatal(err)
			}
			defer blob.Close()
			if got, err := io.ReadAll(blob); string(got) != "large" || err != nil {
				t.Errorf("the blob is %q, %v", got, err)
			}
		})
	}
}

// More uploads than the server copies at a time wait without the commit lock.
func TestManyUploadsDoNotBlockOtherClients(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const uploads = 40
		dir := t.TempDir()
		opts := filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), Durability: filestorage.NoSync}
		file, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), opts)
		if err != nil {
			t.Fatal(err)
		}
		slow := storagetest.Faulty(file)
		srv := serveOnPipes(t, serving(slow))
		slow.Inject(storagetest.Fault{Call: storagetest.CallTakeBlobs, Kind: storagetest.Hang})
		var uploaders sync.WaitGroup
		for i := range uint64(uploads) {
			c := srv.connect(t)
			uploaders.Go(func() {
				c.tpcBegin(1)
				c.storeBlob(1, 10+i, 0, "record", []byte("large"))
				c.must("vote", number(1))
				c.must("tpc_finish", number(1))
			})
		}
		synctest.Wait()
		if last, err := file.LastTID(t.Context()); last != 0 || err != nil {
			t.Errorf("an upload was copied under the commit lock: %v, %v", last, err)
		}
		srv.connect(t).commit(write{1, 0, "small"})
		slow.Clear()
		slow.Release()
		uploaders.Wait()
	})
}

// A mirror's vote follows all its blobs on the connection, and would time out while the server receives them.
func TestReceivedBlobIsProgressOfTheVote(t *testing.T) {
	t.Parallel()
	c := serve(t, serving(newSizedBlobs())).connect(t)
	c.must(zeowire.Progress)
	c.tpcBegin(1)
	c.storeBlob(1, 1, 0, "record", []byte("blob"))
	c.flush()
	c.nextAsync(zeowire.Progress)
}

// A client that shares the blob directory writes its blob there directly. The file becomes the
// revision's blob, or is removed with the transaction.
func TestBlobsOfASharedDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, err := filestorage.Open(context.Background(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	if err != nil {
		t.Fatal(err)
	}
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}).connect(t)
	folder, err := s.BlobFolder(1)
	if err != nil {
		t.Fatal(err)
	}
	stage := func(txn int64, name string) string {
		t.Helper()
		path := filepath.Join(folder, name)
		if err := errors.Join(os.MkdirAll(folder, 0o700), os.WriteFile(path, []byte(name), 0o600)); err != nil {
			t.Fatal(err)
		}
		c.tpcBegin(txn)
		c.queue("storea", oid(1), tid(0), data(emptyRecord), number(txn))
		c.queue("storeBlobShared", oid(1), tid(0), data(emptyRecord), text(name), number(txn))
		return path
	}

	aborted := stage(1, "one.tmp-")
	c.must("tpc_abort", number(1))
	if _, err := os.Stat(aborted); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file of the aborted transaction stays: %v", err)
	}
	kept := stage(2, "two.tmp")
	before, err := os.Stat(kept)
	if err != nil {
		t.Fatal(err)
	}
	c.must("vote", number(2))
	v := c.must("tpc_finish", number(2))
	serial, _ := v.TID()
	if got := c.loadBlob(1, serial); string(got) != "two.tmp" {
		t.Errorf("the blob is %q", got)
	}
	path, err := s.BlobPath(t.Context(), 1, serial)
	if err != nil || filepath.Dir(path) != folder {
		t.Errorf("the blob is at %s (%v), want it in %s", path, err, folder)
	}
	if _, err := os.Stat(kept); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the client's name is left: %v", err)
	}
	if after, err := os.Stat(path); err != nil || !os.SameFile(before, after) {
		t.Errorf("the file was copied (%v)", err)
	}

	c.tpcBegin(3)
	for _, name := range []string{"", "../x.tmp", "x/y.tmp", `x\y.tmp`, "x.tmp\x00", filepath.Base(path), "x.tmp--"} {
		c.fails(zeowire.ClassValueError, "storeBlobShared", oid(1), tid(0), data(emptyRecord), text(name), number(3))
	}
}

// An upload must not create a directory on an unmounted disk.
func TestUploadsUseTheFirstExistingDirectory(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	lost, inReader := filepath.Join(root, "lost", "tmp"), filepath.Join(root, "tmp")
	srv := serve(t, zeoserver.Config{
		TempDir:  filepath.Join(root, "none", "none"),
		TempDirs: map[string][]string{"1": {lost, inReader}},
	})
	c := srv.connect(t)
	c.tpcBegin(1)
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", zeowire.Bytes(spooledBlob("blob")))
	c.must("ping")
	if files, err := os.ReadDir(inReader); err != nil || len(files) != 1 {
		t.Errorf("%v %v in the directory that there is", files, err)
	}
	if _, err := os.Stat(filepath.Dir(lost)); err == nil {
		t.Error("a directory was made where a disk may come")
	}
	c.queue("storeBlobEnd", oid(1), tid(0), data("record"), number(1))
	c.must("vote", number(1))
	serial, _ := c.must("tpc_finish", number(1)).TID()
	if got := c.loadBlob(1, serial); !bytes.Equal(got, spooledBlob("blob")) {
		t.Errorf("got %.20q", got)
	}
}

func TestReadOnlyClientsMayPackUnlessRefused(t *testing.T) {
	t.Parallel()
	for _, refuse := range []bool{false, true} {
		srv := serve(t, zeoserver.Config{RefuseReadOnlyPack: refuse})
		srv.connect(t).must("pack", zeowire.Float(0), zeowire.Bool(true))
		c := srv.dial(t, zeowire.Pickle)
		c.must("register", text("1"), zeowire.Bool(true))
		if refuse {
			c.fails(zeowire.ClassReadOnly, "pack", zeowire.Float(0), zeowire.Bool(true))
		} else {
			c.must("pack", zeowire.Float(0), zeowire.Bool(true))
		}
	}
}
