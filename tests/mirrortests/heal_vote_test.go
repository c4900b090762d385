package mirrortests

import (
	"context"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const backupLatency = 3 * time.Second

// damagedPage is an object whose header shares a block with damage on every backend.
type damagedPage struct {
	*disks
	backup  *memstorage.Storage // slow, and empty at first
	latency time.Duration       // of each search of the backup
	serial  raidstorage.TID
}

func onDamagedPage(t *testing.T, backends int, test func(*testing.T, *damagedPage)) {
	onCheckedFiles(t, backends, func(t *testing.T, d *disks) {
		p := &damagedPage{disks: d, backup: memstorage.New("backup"), latency: backupLatency}
		slowly := func(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
			select {
			case <-time.After(p.latency):
			case <-ctx.Done():
			}
			return p.backup.Iterate(ctx, from, through)
		}
		d.cfg.Archives = func() []raidstorage.Archive { return []raidstorage.Archive{{Name: "offsite", Iterate: slowly}} }
		p.serial = storagetest.Commit(t, d.fill(), map[raidstorage.OID]string{20: storagetest.Pickled("the page")})
		d.put(map[raidstorage.OID]string{21: storagetest.Pickled(strings.Repeat("x", 20_000))})
		letPass(time.Minute)
		test(t, p)
	})
}

func (p *damagedPage) backUp() {
	_, err := raidstorage.Copy(p.t.Context(), p.backup, p.m, raidstorage.CopyOptions{})
	wantSame(p.t, "copy", err, nil)
}

// save changes the page without loading it, as a client with a cache does.
func (p *damagedPage) save() error {
	began := time.Now()
	_, err := storage.Update(p.t.Context(), p.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(p.t.Context(), 20, p.serial, []byte(storagetest.Pickled("saved")))
	})
	if took := time.Since(began); took > backupLatency/10 {
		p.t.Errorf("the commit has kept the others waiting for %v", took)
	}
	return err
}

// Otherwise all commits wait for the requests to the backup.
func TestVoteThatNeedsTheBackupIsRefusedAndStartsTheRepair(t *testing.T) {
	for name, backends := range map[string]int{"one backend": 1, "two backends": 2} {
		t.Run(name, func(t *testing.T) {
			onDamagedPage(t, backends, func(t *testing.T, p *damagedPage) {
				p.backUp()
				for i := range backends {
					p.corruptFile(i, "the page", 0, "T")
				}
				mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "save", p.save())
				began := time.Now()
				mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "save during the repair", p.save())
				wantSame(t, "the repetition has waited again", time.Since(began) > backupLatency/100, false)
				p.put(map[raidstorage.OID]string{30: storagetest.Pickled("another client's")})
				letPass(backupLatency + time.Second)
				wantSame(t, "save after the repair", p.save(), nil)
				for _, b := range p.m.Status().Backends {
					wantSame(t, "faults and repairs of "+b.Name, [2]int{int(b.Counters.Faults), int(b.Counters.Repairs)}, [2]int{0, 1})
				}
			})
		})
	}
}

func TestVoteWaitsForAPromptBackup(t *testing.T) {
	onDamagedPage(t, 1, func(t *testing.T, p *damagedPage) {
		p.latency = 50 * time.Millisecond
		p.backUp()
		for range 10 { // the waits of different votes do not add up
			p.corruptFile(0, "the page", 0, "T")
			wantSame(t, "save", p.save(), nil)
			p.serial = storagetest.Commit(t, p.m, map[raidstorage.OID]string{20: storagetest.Pickled("the page")})
			p.put(map[raidstorage.OID]string{21: storagetest.Pickled(strings.Repeat("x", 20_000))})
			p.backUp()
		}
	})
}

func TestBackendThatAwaitsTheBackupStaysInSyncWhileAnotherVotes(t *testing.T) {
	onDamagedPage(t, 2, func(t *testing.T, p *damagedPage) {
		long := storagetest.Pickled("its start" + strings.Repeat("y", 20_000) + "its end")
		p.serial = storagetest.Commit(t, p.m, map[raidstorage.OID]string{20: long})
		letPass(time.Minute)
		p.backUp()
		p.corruptFile(0, "its start", 0, "I")
		p.corruptFile(1, "its end", 0, "I") // b2 can vote, but cannot supply the transaction
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "save", p.save())
		letPass(time.Minute)
		wantSame(t, "save after the repair", p.save(), nil)
		wantSame(t, "faults of b1", p.m.Status().Backends[0].Counters.Faults, 0)
	})
}

func TestVoteWaitsForARepairFromAnotherBackend(t *testing.T) {
	onDamagedPage(t, 2, func(t *testing.T, p *damagedPage) {
		p.backUp()
		p.corruptFile(0, "the page", 0, "T")
		wantSame(t, "save", p.save(), nil)
		p.wantInSync("b1", "b2")
	})
}

func TestObjectThatTheBackupLacksTooCanBeOverwritten(t *testing.T) {
	onDamagedPage(t, 1, func(t *testing.T, p *damagedPage) {
		p.corruptFile(0, "the page", 0, "T")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "save", p.save())
		letPass(10 * time.Minute)
		wantSame(t, "save after the search", p.save(), nil)
	})
}

func TestCloseEndsTheRepairThatAVoteHasStarted(t *testing.T) {
	onDamagedPage(t, 1, func(t *testing.T, p *damagedPage) {
		p.backUp()
		p.corruptFile(0, "the page", 0, "T")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "save", p.save())
		began := time.Now()
		p.stop()
		wantSame(t, "waited for the backup", time.Since(began) > backupLatency/2, false)
	})
}
