package zeoclient

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// acknowledgeChunks discards the chunks of blobs, and replies to those of an early upload.
func acknowledgeChunks(c *fakeConn, m zeowire.Message) (handled bool) {
	if m.Name == zeowire.StoreBlobChunk && m.Flag == zeowire.Sync {
		c.reply(m, zeowire.None())
	}
	return m.Name == zeowire.StoreBlobChunk
}

// Each transfer takes longer than the caller's timeout, which only exceeds the time for the client's send queue.
func TestSendingOverASlowLineIsProgressOfTheCaller(t *testing.T) {
	t.Parallel()
	const parts, partSize, timeout = 18, 1 << 20, 3 * time.Minute
	part := make([]byte, partSize)
	vote := func(ctx context.Context, s *Storage, store func(storage.Txn, storage.OID) error) error {
		txn, err := s.Begin(ctx, storage.Meta{})
		if err != nil {
			return err
		}
		for oid := range storage.OID(parts) {
			if err := store(txn, oid); err != nil {
				return err
			}
		}
		_, err = txn.Vote(ctx)
		return errors.Join(err, txn.Abort(ctx))
	}
	for name, send := range map[string]func(context.Context, *Storage) error{
		"records": func(ctx context.Context, s *Storage) error {
			return vote(ctx, s, func(txn storage.Txn, oid storage.OID) error { return txn.Store(ctx, oid, 0, part) })
		},
		"blobs": func(ctx context.Context, s *Storage) error {
			return vote(ctx, s, func(txn storage.Txn, oid storage.OID) error {
				return storage.StoreBlob(ctx, txn, oid, 0, []byte("record"), bytes.NewReader(part))
			})
		},
		"early upload": func(ctx context.Context, s *Storage) error {
			blob := io.NewSectionReader(bytes.NewReader(bytes.Repeat(part, parts)), 0, parts*partSize)
			taken, err := s.TakeBlobs(ctx, []storage.NewBlob{{OID: 1, Bytes: blob}})
			if err == nil && taken[0] == nil {
				return errors.New("the blob was not sent")
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(nc net.Conn) net.Conn { return slowLine{nc} }, nil, func(t *testing.T, f *fake, s *Storage) {
				f.setHook(acknowledgeChunks)
				ctx, cancel := deadline.WithTimeout(t.Context(), timeout)
				defer cancel()
				if err := send(ctx, s); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
