package remote_test

import (
	"context"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// commitOldBlob commits a blob and many later transactions, and returns the blob's path in a host's directory.
func commitOldBlob(t *testing.T, s storage.Storage) string {
	const oid = 10
	tid := storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, oid, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader("blob"))
	})
	for range laterTransactions {
		storagetest.Commit(t, s, map[storage.OID]string{1: strings.Repeat("x", 20<<10)})
	}
	return filepath.Join("blobs", blobdir.File(blobdir.Bushy, oid, tid))
}

const laterTransactions = 100

// restartSecondWithout restarts the second host after deleting one of its directories.
func (p *pair) restartSecondWithout(dir string) {
	p.kill("two")
	noError(p.T, os.Rename(filepath.Join(p.dirs[1], dir), filepath.Join(p.dirs[1], "deleted")))
	p.start("two", p.dirs[1])
}

// onlyRemote applies wrap to the backends of other hosts.
func onlyRemote(wrap func(storage.Forwarder) storage.Storage) func(storage.Storage) storage.Storage {
	return func(s storage.Storage) storage.Storage {
		if _, err := storage.Can[storage.Remote](s); err != nil {
			return s
		}
		return wrap(storage.Forwarder{Inner: s})
	}
}

func TestReplacedBlobDirectoryOfAnotherHostIsRefilled(t *testing.T) {
	t.Parallel()
	for _, nextLeader := range []string{"the same", "one", "two"} {
		t.Run(nextLeader, func(t *testing.T) {
			p := newPairIn(t, testutil.MemoryDir)
			m := p.lead("one", nil)
			blob := commitOldBlob(t, m)
			if nextLeader == "the same" {
				p.restartSecondWithout("blobs")
				storagetest.Commit(t, m, map[storage.OID]string{1: "meanwhile"})
			} else {
				noError(t, m.Close())
				p.restartSecondWithout("blobs")
				m = p.lead(nextLeader, nil)
			}
			p.wantByteCopy(m, blob)
		})
	}
}

type gatedHost struct {
	storage.Forwarder
	native.ByteCopier
}

func TestResumedFillOfAnotherHostRestoresDeletedBlobs(t *testing.T) {
	t.Parallel()
	for _, target := range []string{"new disk", "first start"} {
		t.Run(target, func(t *testing.T) {
			p := newPairIn(t, testutil.MemoryDir)
			var steps atomic.Int64 // that the copy may still take
			steps.Store(4)
			interrupted := errors.New("interrupted")
			gated := onlyRemote(func(f storage.Forwarder) storage.Storage {
				return gatedHost{f, mirrorfixture.GatedCopier{File: f.Inner, Gate: func(context.Context) error {
					if steps.Add(-1) < 0 {
						return interrupted
					}
					return nil
				}}}
			})
			var m *raidstorage.Mirror
			var blob string
			if target == "new disk" {
				m = p.lead("one", gated)
				blob = commitOldBlob(t, m)
				p.replaceSecondDisk(m)
			} else {
				blob = commitOldBlob(t, export(t, p.exporters["one"], 1))
				m = p.lead("one", gated)
			}
			if err := m.Recover(t.Context(), "two"); !errors.Is(err, interrupted) {
				t.Fatalf("the fill has ended with %v", err)
			}
			noError(t, m.Disable(t.Context(), "two", "cleanup"))
			p.restartSecondWithout("blobs/0x00") // like rm -r blobs/*, it leaves the hidden id
			steps.Store(1 << 20)
			p.wantByteCopy(m, blob, "Data.fs")
		})
	}
}

// upgradedHost reports no blob location before its upgrade, and counts the transactions that are read.
type upgradedHost struct {
	storage.Forwarder
	upgraded bool
	read     *atomic.Int64
}

func (h upgradedHost) BlobPlace() storage.BlobPlace {
	if !h.upgraded {
		return storage.BlobPlace{}
	}
	return h.Forwarder.BlobPlace()
}

func (h upgradedHost) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range h.Inner.Iterate(ctx, from, through) {
			if h.read.Add(1); !yield(txn, err) {
				return
			}
		}
	}
}

func TestUpgradedHostRejoinsWithoutAFullComparison(t *testing.T) {
	t.Parallel()
	p := newPairIn(t, testutil.MemoryDir)
	var upgraded atomic.Bool
	var read atomic.Int64
	m := p.lead("one", onlyRemote(func(f storage.Forwarder) storage.Storage { return upgradedHost{f, upgraded.Load(), &read} }))
	commitOldBlob(t, m)
	p.kill("two")
	storagetest.Commit(t, m, map[storage.OID]string{1: "meanwhile"})
	upgraded.Store(true)
	read.Store(0)
	p.start("two", p.dirs[1])
	noError(t, m.Recover(t.Context(), "two"))
	if n := read.Load(); n >= laterTransactions {
		t.Errorf("the leader has read %d of the host's transactions", n)
	}
	if m.Status().Membership.BlobPlaces["two"] == "" {
		t.Error("the host's blob location is not recorded")
	}
}
