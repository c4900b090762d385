package remote

import (
	"cmp"
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// This file carries native.ByteCopier between hosts. Pieces (bytes_wire.go) reach the leader as in stream.go, and
// leave it as in append.go.
const (
	capBytes = "bytes"

	opPrefix      = "prefix"
	opReadBytes   = "read bytes"
	opAppendBytes = "append bytes"
)

var (
	_ native.ByteCopier = (*client)(nil)
	_ native.ByteCopier = (*session)(nil)
)

// bytesArgs are the arguments of opReadBytes.
type bytesArgs struct {
	After   native.Prefix
	Through storage.TID
}

// Prefix implements native.ByteCopier. A host that has saved blobs gets records, which spare the network those blobs.
func (c *client) Prefix(ctx context.Context) (native.Prefix, error) {
	if offer := c.offer.Load(); !offer.has(capBytes) || offer.has(capSavedBlobs) {
		return native.Prefix{}, nil
	}
	return repeatable[native.Prefix](ctx, c, capBytes, message{Op: opPrefix})
}

// ReadBytes implements native.ByteCopier.
func (c *client) ReadBytes(ctx context.Context, after native.Prefix, through storage.TID) iter.Seq2[native.Piece, error] {
	return func(yield func(native.Piece, error) bool) {
		if !c.offer.Load().has(capBytes) || c.peers == nil {
			return
		}
		s, err := c.requireStream(heal.ForCopy(ctx), opReadBytes, bytesArgs{after, through}, maxWindow)
		if err == nil {
			defer s.close()
			err = readPieces(s, func(p native.Piece) bool { return yield(p, nil) })
		}
		if err != nil {
			yield(native.Piece{}, err)
		}
	}
}

// AppendBytes implements native.ByteCopier. Like TruncateAfter, it redials afterwards.
func (c *client) AppendBytes(ctx context.Context, pieces iter.Seq[native.Piece]) (storage.TID, error) {
	s := &appendStream{client: c, op: opAppendBytes, applied: func(int64) {}}
	s.progress.Store(deadline.ProgressOf(ctx))
	w := pieceWriter{to: writerFunc(func(b []byte) (int, error) { return len(b), s.putBytes(ctx, b) })}
	for p := range pieces {
		if err := s.begin(ctx, storage.Meta{}); err != nil {
			return 0, err
		}
		if err := w.write(c.forCopy(ctx), p); err != nil {
			_ = s.fail(ctx) // the first error counts
			return 0, err
		}
	}
	if s.conn != nil {
		if err := s.Flush(ctx); err != nil {
			return 0, err
		}
		c.announced.Store(false) // the next offer has the marker of the copy
		if err := c.redial(ctx); err != nil {
			return 0, err
		}
	}
	return c.LastTID(ctx)
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// copyBytes executes the calls of a byte copy.
func (h *rpcHandler) copyBytes(req rpcRequest) (with any, err error) {
	switch req.Op {
	case opPrefix:
		return h.session.Prefix(req.ctx)
	case opReadBytes:
		return nil, h.sendBytes(req)
	}
	a, ctx, end := h.beginAppend(req)
	defer end()
	var readErr error
	_, err = h.session.AppendBytes(ctx, func(yield func(native.Piece) bool) { readErr = readPieces(a, yield) })
	if err = cmp.Or(err, readErr); err == nil {
		h.session.redialing.Store(true)
	}
	return nil, err
}

func (h *rpcHandler) sendBytes(req rpcRequest) error {
	var args bytesArgs
	if err := req.decode(&args); err != nil {
		return err
	}
	out := h.newStreamWriter(req)
	w := pieceWriter{to: out}
	for p, err := range h.session.ReadBytes(out.ctx, args.After, args.Through) {
		if err == nil {
			err = w.write(out.ctx, p)
		}
		if err != nil {
			return out.end(err)
		}
	}
	out.write([]byte{tagEnd})
	return out.end(nil)
}

// Prefix implements native.ByteCopier.
func (s *session) Prefix(ctx context.Context) (native.Prefix, error) {
	if copier := native.Of(s.storage).Bytes; copier != nil {
		return read(ctx, s, copier.Prefix)
	}
	return native.Prefix{}, nil
}

// ReadBytes implements native.ByteCopier.
func (s *session) ReadBytes(ctx context.Context, after native.Prefix, through storage.TID) iter.Seq2[native.Piece, error] {
	copier := native.Of(s.storage).Bytes
	if copier == nil || s.unchecked {
		return func(func(native.Piece, error) bool) {}
	}
	return iterate(ctx, s, func(ctx context.Context) iter.Seq2[native.Piece, error] {
		return copier.ReadBytes(ctx, after, through)
	})
}

// AppendBytes implements native.ByteCopier. The next session waits for it (rule H3).
func (s *session) AppendBytes(ctx context.Context, pieces iter.Seq[native.Piece]) (storage.TID, error) {
	copier := native.Of(s.storage).Bytes
	if copier == nil {
		return 0, &storage.UnsupportedError{Storage: s.Name(), Capability: capBytes}
	}
	return write(ctx, s, func(ctx context.Context) (storage.TID, error) {
		s.lastFinish.Store(0)
		return copier.AppendBytes(ctx, func(yield func(native.Piece) bool) {
			for p := range pieces {
				if p.Last != 0 {
					s.rewrites.appended.Store(uint64(p.Last))
				}
				if !yield(p) {
					return
				}
			}
		})
	})
}
