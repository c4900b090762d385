package remote

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// Certify implements native.Certifier.
func (c *client) Certify(ctx context.Context, tid storage.TID) error {
	m, err := newMessage(opCertify, recordArgs{TID: tid})
	if err != nil {
		return err
	}
	_, err = c.call(ctx, capCertify, m, nil)
	return c.closeIfUnknown(err)
}

// Certify implements native.Certifier.
func (s *session) Certify(ctx context.Context, tid storage.TID) error {
	certifier := native.Of(s.storage).Certifier
	if certifier == nil {
		return &storage.UnsupportedError{Storage: s.Name(), Capability: capCertify}
	}
	_, err := write(ctx, s, func(ctx context.Context) (nothing, error) { return nothing{}, certifier.Certify(ctx, tid) })
	return err
}
