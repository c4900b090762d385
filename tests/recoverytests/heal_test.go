//go:build interop && linux

package recoverytests

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// releasedCommit is the last release.
const releasedCommit = "1e149d77"

// rot flips a bit in the newest key of the host's log, and in a blob. The result fails until both are repaired. The
// clients must be paused.
func (h *host) rot() (repaired func() error) {
	dir := filepath.Join(h.dir, "data", h.name, "main")
	blobs, err := filepath.Glob(dir + "/blobs/0x00/*/*/*/*/*/*/*/*.blob")
	testutil.Must(h.t, err)
	intact := map[string][]byte{}
	// Hosts get different blobs, because equal ones would count as replaced on purpose.
	for path, flips := range map[string]byte{dir + "/Data.fs": 1, blobs[0]: h.name[0]} {
		data, err := os.ReadFile(path)
		testutil.Must(h.t, err)
		intact[path] = data
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		testutil.Must(h.t, err)
		at := bytes.LastIndex(data, []byte("main-"))
		_, err = f.WriteAt([]byte{data[at] ^ flips}, int64(at))
		testutil.Must(h.t, errors.Join(err, f.Close()))
	}
	return func() error {
		for path, want := range intact {
			if got, err := os.ReadFile(path); !bytes.HasPrefix(got, want) {
				return cmp.Or(err, fmt.Errorf("%s is damaged", path))
			}
		}
		return nil
	}
}

// awaitRepairs reads through all hosts until the damage is gone.
func (s *site) awaitRepairs(repairs ...func() error) {
	s.t.Helper()
	for _, repaired := range repairs {
		s.await("the repair", func() error {
			s.compare("the damaged site", s.read(), s.current)
			return repaired()
		})
	}
	s.awaitHealthy()
}

func (h *host) takeOver() {
	if h.awaitHealthy() != h {
		h.run("zeoraid switchover -config zeoraid.conf " + h.name)
		h.awaitHealthy()
	}
}

func TestHostsWithTheSameDamageAreRepairedFromTheBackup(t *testing.T) {
	s := newSite(t, withWitness)
	s.awaitBackup()
	leader, standby, _ := s.roles()
	s.awaitRepairs(standby.rot(), leader.rot())
}

func TestDamageDuringARollingUpgradeReachesNoClient(t *testing.T) {
	s := newSite(t, withWitness)
	old, upgraded := s.hosts[0], s.hosts[1]
	released := filepath.Join(s.dir, "released") // where the server's user can run it
	testutil.Shell(t, fmt.Sprintf(`install -o %d "$(../../.ci/released %s)" '%s'`, serverUser, releasedCommit, released))
	stop(old)
	old.server = old.spawn(serverUser, released+" serve -config zeoraid.conf")
	old.servers = append(old.servers, old.server)
	upgraded.takeOver()
	s.denyArchive("main", true) // leaves the old host as the only source
	s.awaitCommits()
	s.pause()
	s.awaitRepairs(upgraded.rot())

	old.takeOver()
	s.awaitCommits()
	s.pause()
	repaired := upgraded.rot()
	s.compare("under the old leader", s.read(), s.current)
	stop(old)
	old.start("")
	s.awaitRepairs(repaired)
}
