package remote

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
	"github.com/zeoraid/raidstorage/storage"
)

// Certify implements txlink.Certifier.
func (c *client) Certify(ctx context.Context, tid uint64) error {
	m, err := newMessage(opCertify, recordArgs{TID: storage.TID(tid)})
	if err != nil {
		return err
	}
	_, err = c.call(ctx, capCertify, m, nil)
	return c.closeIfUnknown(err)
}

// Certify implements txlink.Certifier.
func (s *session) Certify(ctx context.Context, tid uint64) error {
	certifier := txlink.CertifierOf(s.storage)
	if certifier == nil {
		return &storage.UnsupportedError{Storage: s.Name(), Capability: capCertify}
	}
	_, err := write(ctx, s, func(ctx context.Context) (nothing, error) { return nothing{}, certifier.Certify(ctx, tid) })
	return err
}
