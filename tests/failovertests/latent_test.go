//go:build interop && linux

package failovertests

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// noticeTime is how long the status may take to show a latent fault, or its repair.
const noticeTime = 15 * time.Second

// latentFault is damage to one host that its running server need not notice. Its scripts find the path in $p.
type latentFault struct{ kind, path, damage, repair string }

func (f latentFault) String() string { return f.path + " " + f.kind }

// One site suffers one latent fault after the other. Each must either show in the status, or be survived.
//
// Without the hosts' checks: A standby has lost the mount of its archive, and the status is healthy. The backup
// ends at the next failover.
func TestHealthyStatusMeansThatTheNextFaultIsSurvived(t *testing.T) {
	s := newSite(t, siteOptions{equipped: true})
	random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	only := regexp.MustCompile(os.Getenv("RAIDSTORAGE_LATENT_ONLY"))
	faults := filter(s.latentFaults(), func(f latentFault) bool { return only.MatchString(f.String()) })
	random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	count := min(len(faults), int(seeded.Number(t, "RAIDSTORAGE_LATENT_FAULTS", 2)))
	resume := s.ledger.Pause() // commits would reveal some faults
	for i, f := range faults[:count] {
		leader, standby, witness := s.roles()
		victim, restart := pick(random, leader, standby, standby, witness), pick(random, false, true, true)
		if victim == witness && !f.concernsWitness() {
			victim = standby
		}
		s.step("fault %d of %d: %v on %s, while %s leads", i+1, len(faults), f, victim, leader)
		victim.shell("p=" + f.path + "; " + f.damage)
		if !s.statusWarns(leader) {
			s.expectSurvival(victim, restart || victim != standby, resume)
			s.awaitHealthy()
			resume = s.ledger.Pause()
		}
		victim.shell("p=" + f.path + "; " + f.repair)
		if !s.soon(s.quiet) {
			victim.restart() // what the server has lost comes back only at a start
		}
	}
	_, standby, _ := s.roles()
	s.expectSurvival(standby, false, resume) // after the repairs, too
}

func (f latentFault) concernsWitness() bool {
	return strings.HasPrefix(f.path, "zeoraid.") || strings.HasSuffix(f.path, "-state")
}

// statusWarns reports whether zeoraid status comes to report a problem.
func (s *site) statusWarns(leader *host) bool {
	warns := func() bool {
		line, err := leader.statusLine()
		s.step("status: %s", line)
		return err != nil
	}
	return s.soon(func() bool { return !s.quiet() && warns() }) || warns()
}

// soon reports whether a condition holds within noticeTime, plus the margin for a loaded machine.
func (s *site) soon(condition func() bool) bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), noticeTime+s.limit()-contractTime)
	defer cancel()
	return testutil.Poll(ctx, pollInterval, condition)
}

// quiet reports whether all backends are in sync, without warnings. Unlike zeoraid status, it starts no process.
func (s *site) quiet() bool {
	leader, st := s.leader()
	warns := slices.ContainsFunc(st.Mirrors, func(m admin.Mirror) bool { return len(m.Warnings) > 0 })
	return leader != nil && !warns && len(s.inSync(st)) == len(s.replicas())
}

// expectSurvival makes the site depend on a host. Commits and backups must continue, and lose nothing.
func (s *site) expectSurvival(h *host, restart bool, resumeClients func()) {
	if restart {
		h.restart()
	}
	lost := s.awaitHealthy()
	if lost == h {
		lost = h.peers()[0]
	}
	lost.powerOff()
	resumeClients()
	s.awaitCommits()
	testutil.Must(s.t, lost.peers()[0].audit())
	s.awaitBackup()
	lost.start()
}

// restart restarts the server, but not its machine, which keeps its mounts.
func (h *host) restart() {
	h.site.step("restart the server of %s", h)
	starts := func() int {
		log, err := os.ReadFile(h.logPath())
		testutil.Must(h.site.t, err)
		return strings.Count(string(log), "init: starting")
	}
	before := starts()
	h.shell(`kill "$(cat '` + h.dir + `/server')" || true`) // it may have exited
	h.site.await(recoveryTimeout, "a new server", func() error {
		if starts() == before {
			return errors.New("the old one still runs")
		}
		return nil
	})
}

// latentFaults returns each kind of fault for each thing that the configuration names.
func (s *site) latentFaults() (all []latentFault) {
	const (
		putBack  = `[ -e $p ] || mv $p.aside $p; rm -rf $p.aside` // the server may have made a new one
		unmount  = `umount -l $p`
		saved    = `cp $p $p.aside; `
		restored = `cat $p.aside >$p; rm $p.aside`
	)
	for _, path := range s.namedPaths() {
		add := func(kind, damage, repair string) { all = append(all, latentFault{kind, path, damage, repair}) }
		info, err := os.Stat(filepath.Join(s.hosts[0].disk.Dir, path))
		shared := strings.HasPrefix(path, "mnt") // only its mount belongs to one host
		if !shared {
			testutil.Must(s.t, err)
			add("is missing", `mv $p $p.aside`, putBack)
			add("belongs to root", `chown 0:0 $p; chmod go= $p`, `chown `+serverOwner+` $p`)
		}
		switch {
		case shared || info.IsDir():
			add("is not mounted", `mount -t tmpfs -o mode=755 none $p`, unmount)
			add("is mounted read-only", `mount --bind -o ro $p $p`, unmount)
		case filepath.Ext(path) == ".fs": // a resync repairs it
			add("is empty", `: >$p`, `true`)
		default:
			add("is empty", saved+`: >$p`, restored)
		}
		switch {
		case filepath.Ext(path) == ".pem":
			add("has expired", saved+`cat $p.expired >$p`, restored)
			add("is not valid yet", saved+`cat $p.early >$p`, restored)
		case path == "zeoraid.secret":
			add("is another one", saved+`printf '%064d\n' 1 | sha256sum | cut -c-64 >$p`, restored)
		case path == "backup.key":
			add("is another one", saved+program+` backup init -key-file other.key other; cat other.key >$p; rm -r other other.key`, restored)
		case path == "zeoraid.conf":
			for _, port := range []int{zeoPort, adminPort} {
				edit := fmt.Sprintf(`sed 's/0.0.0.0:%d/%s:%[1]d/' $p.aside >$p`, port, operatorNode.ip())
				add(fmt.Sprint("has another machine's address for port ", port), saved+edit, restored)
			}
			add("has wrong paths of the backends", saved+`sed 's/Data.fs/Other.fs/' $p.aside >$p`, restored)
			add("has wrong addresses of the hosts", saved+`sed 's/test:8200/test:8300/' $p.aside >$p`, restored)
		}
	}
	return all
}

// namedPaths returns the configuration file, the paths in it and their directories, relative to the site's home.
// It omits the backends of the second database, which repeat those of the first.
func (s *site) namedPaths() []string {
	config, err := os.ReadFile(filepath.Join(s.home, "zeoraid.conf"))
	testutil.Must(s.t, err)
	paths := []string{"zeoraid.conf"}
	for _, match := range regexp.MustCompile(`(?:\$CONFIG_DIR|`+regexp.QuoteMeta(s.home)+`)/(\S+)`).FindAllStringSubmatch(string(config), -1) {
		paths = append(paths, match[1], filepath.Dir(match[1]))
	}
	slices.Sort(paths)
	return filter(slices.Compact(paths), func(path string) bool { return path != "." && !strings.HasPrefix(path, "db2") })
}
