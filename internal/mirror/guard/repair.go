package guard

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

var (
	_ storage.Mender   = (*Storage)(nil)
	_ storage.Prover   = (*Storage)(nil)
	_ native.Certifier = (*Storage)(nil)
)

func (r *Replica) repairPolicy() deadline.Policy { return r.detached(r.owner.Timeouts().Write) }

// Prove implements [storage.Prover].
func (s *Storage) Prove(ctx context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	return readAs(ctx, s, opInspect, func(ctx context.Context, prover storage.Prover) (storage.Proof, error) {
		return prover.Prove(ctx, tid, with)
	})
}

// CheckRecord implements [storage.Mender]. It does not read the storage.
func (s *Storage) CheckRecord(data []byte) (whole bool, err error) {
	return storage.Forwarder{Inner: s.r.raw}.CheckRecord(data)
}

// BlobStamp implements [storage.Mender].
func (s *Storage) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	return readAs(ctx, s, OpBlob, func(ctx context.Context, repairer storage.Mender) (string, error) {
		return repairer.BlobStamp(ctx, oid, tid)
	})
}

// MendRecord implements [storage.Mender].
func (s *Storage) MendRecord(ctx context.Context, oid storage.OID, tid storage.TID, damaged, good []byte) (kept string, err error) {
	return longAs(ctx, s, s.r.repairPolicy(), func(ctx context.Context, repairer storage.Mender) (string, error) {
		return repairer.MendRecord(ctx, oid, tid, damaged, good)
	})
}

// Certify implements [native.Certifier].
func (s *Storage) Certify(ctx context.Context, tid storage.TID) error {
	certifier := s.r.current().Certifier
	if certifier == nil {
		return errors.New("the backend cannot clear a damage mark")
	}
	return newSerial(s.r).do(ctx, s.r.repairPolicy(), func(ctx context.Context) error { return certifier.Certify(ctx, tid) })
}

// StageBlob implements [storage.Mender]. Each read of blob is progress. An abandoned call may still read it.
func (s *Storage) StageBlob(ctx context.Context, oid storage.OID, tid storage.TID, good storage.BlobSum, blob io.Reader) (storage.BlobMend, error) {
	policy := s.r.repairPolicy()
	policy.Late = func(staged any) { staged.(storage.BlobMend).Discard() }
	staged, err := longAs(ctx, s, policy, func(ctx context.Context, repairer storage.Mender) (storage.BlobMend, error) {
		if err := heal.CheckWrapper(ctx, s.r.raw); err != nil {
			return nil, err
		}
		return repairer.StageBlob(ctx, oid, tid, good, deadline.ProgressReader(ctx, io.NopCloser(blob)))
	})
	if err != nil {
		return nil, err
	}
	return &stagedBlob{newSerial(s.r), staged}, nil
}

type stagedBlob struct {
	serial
	raw storage.BlobMend
}

// Place implements [storage.BlobMend].
func (b *stagedBlob) Place(ctx context.Context, damaged string) (kept string, err error) {
	return long(ctx, b.r, b.r.repairPolicy(), nil, func(ctx context.Context, _ func(context.Context) error) (string, error) {
		defer b.lock()()
		return b.raw.Place(ctx, damaged)
	})
}

// Discard implements [storage.BlobMend]. It does not wait for an abandoned Place.
func (b *stagedBlob) Discard() {
	policy := b.r.detached(b.r.owner.Timeouts().Read)
	policy.Grace = 0
	if b.Busy() {
		policy.Timeout = 0
	}
	policy.Abort = nil
	_ = b.do(context.Background(), policy, func(context.Context) error { // the next opening removes what is left
		b.raw.Discard()
		return nil
	})
}
