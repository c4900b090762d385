package mirrorfixture

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// Memories are in-memory databases that outlive the mirrors over them, as disks do.
type Memories struct {
	register raidstorage.MemoryRegister
	Stores   []*memstorage.Storage
}

// NewMemories returns n empty databases.
func NewMemories(n int) *Memories {
	m := &Memories{}
	for i := range n {
		m.Stores = append(m.Stores, memstorage.New(Name(i)))
	}
	return m
}

// Config returns the configuration of a mirror over the databases.
func (m *Memories) Config() raidstorage.Config {
	cfg := raidstorage.Config{Membership: &m.register}
	for i, s := range m.Stores {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: Name(i),
			Open: func(context.Context) (raidstorage.Storage, error) { return s.Another(Name(i)), nil }})
	}
	return cfg
}

// Open opens a mirror that is closed when the test ends.
func Open(t testing.TB, cfg raidstorage.Config) *raidstorage.Mirror {
	t.Helper()
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatalf("Open: %v", err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	return m
}

// Another returns a storage that writes to all databases in lockstep and bypasses the mirror, as
// another server would.
func (m *Memories) Another() raidstorage.Storage {
	s := &lockstep{Storage: m.Stores[0].Another("another")}
	for _, rest := range m.Stores[1:] {
		s.rest = append(s.rest, rest.Another("another"))
	}
	return s
}

type lockstep struct {
	*memstorage.Storage // reads and notifications
	rest                []*memstorage.Storage
}

type lockstepTxn struct {
	raidstorage.Txn
	rest []raidstorage.Txn
}

func (s *lockstep) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	last, err := s.LastTID(ctx)
	if err != nil {
		return nil, err
	}
	if meta.TID == 0 {
		meta.TID = raidstorage.NextTID(time.Now(), last)
	}
	first, err := s.Storage.Begin(ctx, meta)
	t := &lockstepTxn{Txn: first}
	for _, rest := range s.rest {
		txn, e := rest.Begin(ctx, meta)
		t.rest, err = append(t.rest, txn), errors.Join(err, e)
	}
	return t, err
}

func (t *lockstepTxn) Store(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID, data []byte) error {
	err := t.Txn.Store(ctx, oid, serial, data)
	for _, rest := range t.rest {
		err = errors.Join(err, rest.Store(ctx, oid, serial, data))
	}
	return err
}

func (t *lockstepTxn) Delete(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID) error {
	err := t.Txn.Delete(ctx, oid, serial)
	for _, rest := range t.rest {
		err = errors.Join(err, rest.Delete(ctx, oid, serial))
	}
	return err
}

func (t *lockstepTxn) Vote(ctx context.Context) (raidstorage.Vote, error) {
	v, err := t.Txn.Vote(ctx)
	for _, rest := range t.rest {
		_, e := rest.Vote(ctx)
		err = errors.Join(err, e)
	}
	return v, err
}

func (t *lockstepTxn) Finish(ctx context.Context) (raidstorage.TID, error) {
	tid, err := t.Txn.Finish(ctx)
	for _, rest := range t.rest {
		_, e := rest.Finish(ctx)
		err = errors.Join(err, e)
	}
	return tid, err
}

func (t *lockstepTxn) Abort(ctx context.Context) error {
	err := t.Txn.Abort(ctx)
	for _, rest := range t.rest {
		err = errors.Join(err, rest.Abort(ctx))
	}
	return err
}

// Plain hides the FinishStarter interface of a storage's transactions.
type Plain struct{ raidstorage.Storage }

// Begin returns a transaction without optional interfaces.
func (p Plain) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := p.Storage.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	return struct{ raidstorage.Txn }{txn}, nil
}
