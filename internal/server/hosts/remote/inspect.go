package remote

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// A host computes fingerprints and its pack horizon itself, so that a takeover or a rejoin moves no
// records for them (rule N2). These calls are streams without bytes, which report their progress.

var _ compare.Inspector = (*client)(nil)

// FingerprintAt implements compare.Inspector.
func (c *client) FingerprintAt(ctx context.Context, tid storage.TID) (*compare.Fingerprint, error) {
	return inspect(ctx, c, opFingerprint, tid, func(s storage.Storage) (*compare.Fingerprint, error) {
		return compare.FingerprintAt(ctx, s, tid)
	})
}

// PackHorizon implements compare.Inspector.
func (c *client) PackHorizon(ctx context.Context) (storage.TID, error) {
	return inspect(ctx, c, opPackHorizon, nil, func(s storage.Storage) (storage.TID, error) { return compare.PackHorizon(ctx, s) })
}

// inspect calls op. Without a stream, it applies fallback to the ZEO client instead.
func inspect[T any](ctx context.Context, c *client, op string, args any, fallback func(storage.Storage) (T, error)) (value T, err error) {
	s, err := c.openStream(ctx, op, args, 0)
	if err != nil {
		return value, err
	}
	if s == nil {
		return fallback(c.zeo.Load())
	}
	defer s.close()
	if err := s.fill(); err != io.EOF { // never nil, because the host has no credit
		return value, err
	}
	if s.result.decode(&value) != nil {
		return value, errors.New("cannot decode the host's answer to " + op)
	}
	return value, nil
}

// inspect executes opFingerprint and opPackHorizon.
func (h *rpcHandler) inspect(req rpcRequest) (with any, err error) {
	ctx := h.newStreamWriter(req).ctx
	if req.Op == opPackHorizon {
		return compare.PackHorizon(ctx, h.session)
	}
	var tid storage.TID
	if err := req.decode(&tid); err != nil {
		return nil, err
	}
	return compare.FingerprintAt(ctx, h.session, tid)
}

// Traits serves [native.Of], so that the session's ZEO server starts without reading the last transaction.
func (s *session) Traits() native.Traits { return native.Traits{Exported: true} }
