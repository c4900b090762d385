//go:build long

package backups

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

const replaced = "has been replaced"

// replace hands the archive to a new machine, and returns that, running.
func (m *machine) replace() *machine {
	successor := m.copy()
	m.adopt()
	successor.start()
	successor.wantCommit()
	time.Sleep(30 * time.Second)
	return successor
}

func TestPreparedCommitWaitsForTheArchiveToo(t *testing.T) {
	withMachine(t, func(m *machine) {
		image := m.reverted()
		image.link.hangsUntil = time.Now().Add(time.Second)
		image.Config.Backends[0].Open = func(context.Context) (storage.Storage, error) { return image.Disks[0].Another("b1"), nil }
		image.Config.Backends[1].Open = func(context.Context) (storage.Storage, error) { return image.Disks[1].Another("b2"), nil }
		image.start()
		if !image.mirror.CanPrepare() {
			m.T.Fatal("the mirror prepares no transactions")
		}
		txn := mirrorfixture.Begin(m.T, image.mirror, storage.Meta{}, 2, 0)
		defer txn.Abort(m.T.Context())
		if prepared, err := txn.(storage.PrepareTxn).Prepare(m.T.Context()); prepared || err != nil {
			m.T.Errorf("Prepare = %t, %v", prepared, err)
		}
	})
}

func TestUnreachableArchiveBlocksOnlyOnceItAnswers(t *testing.T) {
	withMachine(t, func(m *machine) {
		image := m.reverted()
		image.link.down.Store(true)
		image.start()
		image.wantCommit()
		image.link.down.Store(false)
		time.Sleep(10 * time.Second)
		image.wantBlocked(wentBack)
	})
}

func TestAdoptionEndsTheBlockDuringTheUploadOfABase(t *testing.T) {
	withMachine(t, func(m *machine) {
		image := m.reverted()
		image.link.slowBase = true
		image.start()
		image.wantBlocked(wentBack)
		image.adopt()
		time.Sleep(20 * time.Second)
		image.wantCommit()
	})
}

func TestRevertedClusterIsBlockedDespiteItsEarlierTerm(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.term = 1
		image := m.image()
		m.term = 3
		m.work()
		image.start()
		image.wantBlocked(wentBack)

		m.term = 1 // new terms alone lose nothing
		m.work()
	})
}

func TestProductionWithArchivedCommitsIsNotBlockedByItsClone(t *testing.T) {
	for name, cloneIsLast := range map[string]bool{"the clone commits last": true, "production commits last": false} {
		t.Run(name, func(t *testing.T) {
			withMachine(t, func(m *machine) {
				clone := m.image()
				m.start()
				synctest.Wait()
				clone.start()
				clone.wantCommit()
				time.Sleep(5 * time.Second)
				m.wantCommit()
				time.Sleep(5 * time.Second)
				if cloneIsLast {
					clone.wantCommit()
				}
				clone.stop()
				m.stop()
				m.start()
				m.wantCommit()
				synctest.Wait()
				if st := m.backups.Refresh()[0]; st.UndecidedRun == "" {
					m.T.Errorf("there is no warning: %+v", st)
				}
			})
		})
	}
}

func TestForcedStartEndsTheBlockForGood(t *testing.T) {
	for reason, outdate := range map[string]func(*machine) *machine{
		wentBack: (*machine).reverted,
		replaced: func(m *machine) *machine {
			m.replace().stop()
			return m
		},
	} {
		t.Run(reason, func(t *testing.T) {
			withMachine(t, func(m *machine) {
				m = outdate(m)
				m.start()
				m.wantBlocked(reason)
				m.stop()
				m.Config.Force = []string{"b1"}
				m.link.down.Store(true) // only the log shows the decision later
				m.work()
				m.link.down.Store(false)
				m.Config.Force = nil
				m.work()
			})
		})
	}
}

func TestReplacedMachineStaysBlockedWhileItsSuccessorRuns(t *testing.T) {
	withMachine(t, func(m *machine) {
		successor := m.replace()
		m.start()
		m.wantBlocked(replaced)
		m.stop()
		m.adopt()
		m.start()
		m.wantBlocked(replaced)
		time.Sleep(30 * time.Second)
		m.wantBlocked(replaced)
		successor.wantCommit()
		successor.stop()
		m.adopt()
		time.Sleep(30 * time.Second)
		m.wantCommit()
	})
}

func TestMachineThatIsReplacedWhileItRunsIsBlockedUnlessItHasArchivedSince(t *testing.T) {
	for name, isBusy := range map[string]bool{"idle": false, "busy": true} {
		t.Run(name, func(t *testing.T) {
			withMachine(t, func(m *machine) {
				m.start()
				synctest.Wait()
				m.link.down.Store(true)
				m.replace()
				if isBusy {
					m.wantCommit()
				}
				m.link.down.Store(false)
				time.Sleep(30 * time.Second)
				if isBusy {
					m.wantCommit()
				} else {
					m.wantBlocked(replaced)
				}
			})
		})
	}
}

func TestFormerOwnerWithTheCommitsOfItsSuccessorIsNotBlocked(t *testing.T) {
	withMachine(t, func(m *machine) {
		successor := m.replace()
		successor.wantCommit()
		successor.stop()
		m.Disks[0], m.Disks[1] = successor.Snapshot(0), successor.Snapshot(1)
		m.work()
	})
}

func TestArchiveOfAnotherDatabaseBlocksNothing(t *testing.T) {
	withMachine(t, func(m *machine) {
		other := &machine{World: mirrorfixture.NewWorld(m.T, 2), link: m.link}
		other.work()
		other.work()
	})
}
