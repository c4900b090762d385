package running_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// idleMirror is a mirror with one file, on a server that has other storages.
type idleMirror struct {
	*raidstorage.Mirror
	t                  *testing.T
	dataFile, stateDir string
}

// loadStorages returns a configuration with storages in memory, and the further sections.
func loadStorages(t *testing.T, inMemory int, sections string) *config.Config {
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n" + sections
	for i := range inMemory {
		text += fmt.Sprintf("<mappingstorage other%d>\n</mappingstorage>\n", i)
	}
	return configtest.Load(t, text, nil)
}

// awaitIdle returns the mirror "main" of c, just after a check of its disks.
func awaitIdle(t *testing.T, opened *running.Opened, c *config.Config) idleMirror {
	time.Sleep(time.Minute)
	synctest.Wait()
	return idleMirror{opened.Mirrors["main"], t, filepath.Join(filepath.Dir(c.Path), "main.fs"), configtest.MirrorOf(c).StateDir}
}

func openIdleMirror(t *testing.T, storages int) idleMirror {
	c := loadStorages(t, storages-1, configtest.MirrorSection("main", "", ""))
	return awaitIdle(t, configtest.Open(t, c), c)
}

// loseFiles renames the data file, and puts a record into the state directory that the mirror must not overwrite.
// The result undoes that.
func (m idleMirror) loseFiles() (restore func()) {
	record := filepath.Join(m.stateDir, statekinds.RecordFile)
	testutil.Must(m.t, os.Rename(m.dataFile, m.dataFile+".away"), os.Remove(record), os.WriteFile(record, []byte("{}"), 0o600))
	return func() { testutil.Must(m.t, os.Rename(m.dataFile+".away", m.dataFile), os.Remove(record)) }
}

// wantFaultsAfter lets d pass, and checks whether the status shows both lost files, or neither.
func (m idleMirror) wantFaultsAfter(d time.Duration, want bool) {
	m.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	status := m.Status()
	if reason := status.Backends[0].Reason; (reason != "") != want {
		m.t.Errorf("after %v, the backend reports %q; want a fault: %v", d, reason, want)
	}
	warns := false
	for _, w := range status.Warnings {
		warns = warns || w.Kind == "state-dir-lost"
	}
	if warns != want {
		m.t.Errorf("after %v, the warnings are %v; want state-dir-lost: %v", d, status.Warnings, want)
	}
}

func TestIdleMirrorIsCheckedLessOftenAmongManyStorages(t *testing.T) {
	t.Parallel()
	for storages, interval := range map[int]time.Duration{1: 2 * time.Second, 20: 2 * time.Second, 21: 4 * time.Second, 101: 10 * time.Second} {
		t.Run(fmt.Sprint(storages), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := openIdleMirror(t, storages)
				defer m.loseFiles()()
				m.wantFaultsAfter(interval-time.Millisecond, false)
				m.wantFaultsAfter(time.Millisecond, true)
			})
		})
	}
}

func TestAddedMirrorCountsTheStoragesOfItsServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		logger := slog.New(slog.DiscardHandler)
		first := configtest.MirrorSection("first", "", "")
		opened := configtest.Open(t, loadStorages(t, 19, first))
		c := loadStorages(t, 19, configtest.MirrorSection("main", "", "")+first)
		apart, err := opened.OpenApart(t.Context(), c, nil, logger, opening.Start{})
		testutil.Must(t, err)
		testutil.Must(t, opened.Join(t.Context(), apart, c, logger))
		m := awaitIdle(t, opened, c)
		defer m.loseFiles()()
		m.wantFaultsAfter(2*time.Second, false)
		m.wantFaultsAfter(2*time.Second, true)
	})
}

func TestMirrorInUseOrWithAFaultIsCheckedInEveryTurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := openIdleMirror(t, 101)
		restore := m.loseFiles()
		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		testutil.Must(t, err)
		testutil.Must(t, txn.Abort(t.Context()))
		m.wantFaultsAfter(2*time.Second, true)

		restore()
		m.wantFaultsAfter(4*time.Second, false) // the file is also reopened
	})
}
