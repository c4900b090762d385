//go:build long && linux

package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// images has two committers upload as a server does, so that the fsyncs of their blobs overlap. Their directories have
// the same two new parents. With odd seeds, one of those fsyncs finds the disk full.
func (w *crashWork) images() {
	s := w.open()
	var syncs atomic.Uint64
	filestorage.SetBlobSync(s, func(f *os.File) error {
		if w.seed%2 == 1 && syncs.Add(1) == 1+w.seed*7%40 {
			return syscall.ENOSPC
		}
		return f.Sync()
	})
	var wg sync.WaitGroup
	for i := range 2 {
		c := w.committer(s, i)
		wg.Go(func() {
			for image := range 2 {
				var oids []storage.OID
				for blob := range 4 {
					oids = append(oids, storage.OID(blob%2<<8+16*image+2*blob+i+1))
				}
				if err := c.upload(oids); !errors.Is(err, syscall.ENOSPC) {
					w.must(err)
				} else {
					w.must(c.upload(oids))
				}
			}
		})
	}
	wg.Wait()
	w.must(s.Close())
}

// upload commits new blobs, of which the storage links some and copies the others. It sometimes repeats the vote.
func (c *committer) upload(oids []storage.OID) error {
	ctx := context.Background()
	var blobs []storage.NewBlob
	for _, oid := range oids {
		text := strings.Repeat(fmt.Sprintf("%v ", oid), 1+c.r.IntN(100))
		blob := storage.NewBlob{OID: oid, Bytes: io.NewSectionReader(strings.NewReader(text), 0, int64(len(text)))}
		if c.r.IntN(2) == 0 {
			sums := new(readers.Sums)
			sums.Add([]byte(text))
			blob.Bytes = readers.WithSums(blob.Bytes, sums)
			blob.Path = filepath.Join(c.w.opts.BlobDir, "tmp", fmt.Sprint("upload-", oid))
			c.w.must(os.WriteFile(blob.Path, []byte(text), 0o600))
			defer os.Remove(blob.Path)
		}
		blobs = append(blobs, blob)
	}
	taken, err := c.s.TakeBlobs(ctx, blobs)
	if err != nil {
		return err
	}
	for _, blob := range taken {
		defer blob.Release()
	}
	for {
		c.n++
		name := fmt.Sprintf("%s-%d", c.name, c.n)
		txn, err := c.s.Begin(ctx, storage.Meta{Description: []byte(name), User: []byte("campaign")})
		c.w.must(err)
		for i, blob := range taken {
			r, err := blob.Open(ctx)
			c.w.must(err)
			c.w.must(errors.Join(storage.StoreBlob(ctx, txn, oids[i], 0, []byte(blobPickle), r), r.Close()))
		}
		if _, err := txn.Vote(ctx); err != nil {
			return errors.Join(err, txn.Abort(ctx))
		}
		if c.r.IntN(4) == 0 {
			c.w.must(txn.Abort(ctx))
			continue
		}
		c.w.mark("finish", name)
		_, err = txn.Finish(ctx)
		c.w.must(err)
		c.w.mark("ack", name)
		return nil
	}
}

// servedImages uploads images to a server with a mirror of two files, and marks the end of each commit. The files lie
// beside the traced directory, so the trace has only those marks. The client opens no file meanwhile.
func (w *crashWork) servedImages() {
	ctx, dir := w.t.Context(), filepath.Dir(filepath.Dir(w.path))
	var backends []raidstorage.Backend
	for _, name := range []string{"a", "b"} {
		path := filepath.Join(dir, name+".fs")
		backend := filestorage.Backend(name, path, filestorage.Options{BlobDir: path + ".blobs"})
		backends = append(backends, withoutHealthChecks(backend))
	}
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: backends})
	w.must(err)
	defer mirror.Close()
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": mirror}, TempDir: dir})
	w.must(err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	w.must(err)
	var serving sync.WaitGroup
	serving.Go(func() { w.must(server.Serve(listener)) })
	defer serving.Wait()
	defer server.Close()
	client, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{listener.Addr().String()}, TempDir: dir})
	w.must(err)
	defer client.Close()

	original, scale := bytes.Repeat([]byte("image"), 60_000), bytes.Repeat([]byte("scale"), 1000)
	for image := range storage.OID(8) {
		_, err := storage.Update(ctx, client, storage.Meta{}, func(txn storage.Txn) (err error) {
			for blob := range storage.OID(imageBlobs) {
				contents := scale
				if blob == 0 {
					contents = original
				}
				r := &readers.Retained{Bytes: io.NewSectionReader(bytes.NewReader(contents), 0, int64(len(contents)))}
				err = errors.Join(err, storage.StoreBlob(ctx, txn, 1+image*imageBlobs+blob, 0, []byte(blobPickle), r))
			}
			return err
		})
		w.must(err)
		w.mark(countMark, "image")
	}
}

// withoutHealthChecks returns a file backend whose periodic checks make no system calls.
func withoutHealthChecks(b storage.Backend) storage.Backend {
	open := b.Open
	b.Open = func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return alwaysHealthy{s.(*filestorage.Storage)}, nil
	}
	return b
}

type alwaysHealthy struct{ *filestorage.Storage }

func (alwaysHealthy) Check(context.Context) error { return nil }
