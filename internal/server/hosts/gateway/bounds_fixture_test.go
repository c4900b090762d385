package gateway_test

import (
	"context"
	"io"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

// stall blocks reads as a hung disk does, regardless of their contexts.
type stall struct {
	reads atomic.Int32
	over  chan struct{}
}

func (s *stall) wait() {
	s.reads.Add(1)
	<-s.over
}

func (w watched) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	blob, err := w.Forwarder.OpenBlob(ctx, oid, serial)
	if stall := w.h.stall.Load(); stall != nil && err == nil {
		blob = stalledBlob{blob, stall}
	}
	return blob, err
}

type stalledBlob struct {
	io.ReadCloser
	stall *stall
}

func (b stalledBlob) Read(p []byte) (int, error) {
	b.stall.wait()
	return b.ReadCloser.Read(p)
}
