package mirrortests

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// hiddenPair is a mirror of two files whose greatest tid is hidden. In these tests, the file "short" lacks
// the commit of missedOID.
type hiddenPair struct {
	*testing.T
	short, long string
	register    raidstorage.MemoryRegister
	opened      raidstorage.Storage // of short
}

func (p *hiddenPair) must(errs ...error) {
	p.Helper()
	testutil.Must(p, errs...)
}

func (p *hiddenPair) start() *raidstorage.Mirror {
	p.Helper()
	short := func(ctx context.Context) (_ raidstorage.Storage, err error) {
		p.opened, err = fileOpener(p.short)(ctx)
		return p.opened, err
	}
	m, err := raidstorage.Open(p.Context(), raidstorage.Config{Membership: &p.register, AutoRecover: raidstorage.AutoRecoverOff,
		Backends: []raidstorage.Backend{{Name: "short", Open: short}, {Name: "long", Open: fileOpener(p.long)}}})
	p.must(err)
	p.Cleanup(func() { m.Close() })
	return m
}

func (p *hiddenPair) commit(s raidstorage.Storage, oid raidstorage.OID) {
	storagetest.Commit(p.T, s, map[raidstorage.OID]string{oid: storagetest.Pickled("new")})
}

func TestCoveringTransactionsHideNoDivergence(t *testing.T) {
	t.Parallel()
	paths := fileWithHiddenTID(t, 24*time.Hour, 2)
	p := &hiddenPair{T: t, short: paths[0], long: paths[1]}
	p.must(p.start().Close())
	for i, path := range paths {
		s, err := fileOpener(path)(t.Context())
		p.must(err)
		p.commit(s, raidstorage.OID(100+i))
		p.must(s.Close(), os.Remove(path+".index"))
	}
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &p.register,
		Backends: []raidstorage.Backend{{Name: "short", Open: fileOpener(p.short)}, {Name: "long", Open: fileOpener(p.long)}}})
	if err == nil {
		m.Close()
	}
	if _, refused := errors.AsType[*raidstorage.StartError](err); !refused {
		t.Errorf("the start with a different commit on each backend returned %v", err)
	}
}
