//go:build interop

package interop_test

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage"
)

// soakAction is one kind of fault or maintenance operation.
type soakAction struct {
	kind string
	// needs lists the backends that must be in sync beforehand. do keeps at least one complete
	// backend reachable.
	needs []string
	do    func(s *soak)
}

// soakActions returns all kinds of actions.
func soakActions() []soakAction {
	return append(soakEvents(),
		soakAction{"runzeo killed", natives, (*soak).backendKilled},
		soakAction{"runzeo stopped", natives, (*soak).backendStopped},
		soakAction{"network cut", natives, (*soak).backendCut},
		soakAction{"network half-open", natives, (*soak).backendHalfOpen},
		soakAction{"runzeo's disk full", natives, (*soak).backendFull},
		soakAction{"native disk full", soakBackends, (*soak).nativeFull},
		soakAction{"native emptied", soakBackends, (*soak).nativeEmptied},
		soakAction{"runzeo emptied", soakBackends, (*soak).backendEmptied},
		soakAction{"serve killed in pack", soakBackends, func(s *soak) { s.pack(s.serveKilled) }},
		soakAction{"runzeo killed in pack", soakBackends, func(s *soak) { s.pack(s.backendRestarted) }},
		soakAction{"disabled", soakBackends, (*soak).disabled},
		soakAction{"last copy", soakBackends, (*soak).lastCopy},
		soakAction{"stale copy", soakBackends, (*soak).staleCopy},
	)
}

// soakEvents returns the actions that may also happen while a backend is down.
func soakEvents() []soakAction {
	return []soakAction{
		{"serve killed", nil, (*soak).serveKilled},
		{"serve terminated", nil, (*soak).serveTerminated},
		{"serve stopped", nil, (*soak).serveStopped},
		{"pack", nil, (*soak).packed},
		{"verify", nil, (*soak).verified},
		{"reload", nil, (*soak).reloaded},
	}
}

func (s *soak) backendKilled() {
	s.runzeo.stop(s.ctx, s.t)
	s.hold(200*time.Millisecond, 3*time.Second, soakEvents()...)
	s.startRunzeo()
	s.help("z")
}

func (s *soak) backendRestarted() {
	s.runzeo.stop(s.ctx, s.t)
	s.startRunzeo()
}

// help sometimes recovers a backend as an operator would, instead of waiting for the mirror's next
// retry.
func (s *soak) help(name string) {
	if s.random.IntN(2) == 0 {
		s.retryCommand([]int{0, 2}, "recover", name)
	}
}

// backendStopped suspends runzeo. The first time it does so for longer than commits may stall, and
// later for about one timeout.
func (s *soak) backendStopped() {
	signalProcess(s.t, s.runzeo.process, syscall.SIGSTOP)
	if s.faults["runzeo stopped"] == 1 && s.length >= soakAll {
		s.hold(soakStandstill+2*time.Second, soakStandstill+2*time.Second)
	} else {
		s.hold(100*time.Millisecond, 2*soakDeadline, soakEvents()...)
	}
	signalProcess(s.t, s.runzeo.process, syscall.SIGCONT)
	s.help("z")
}

func (s *soak) backendCut() {
	s.proxy.set(false, true)
	s.hold(50*time.Millisecond, 3*time.Second, soakEvents()...)
	s.proxy.set(false, false)
	s.help("z")
}

// backendHalfOpen makes the network go silent. It then either delivers everything that was sent, or
// resets the connections.
func (s *soak) backendHalfOpen() {
	s.proxy.set(true, false)
	s.hold(100*time.Millisecond, 2*soakDeadline, soakEvents()...)
	if s.random.IntN(2) == 0 {
		s.proxy.set(false, true)
	}
	s.proxy.set(false, false)
	s.help("z")
}

// soakFreeSpace is the free space on a nearly full disk, enough for a few transactions.
const soakFreeSpace = 5000

func (s *soak) backendFull() {
	s.limitFiles(s.runzeo.process, sizeOf(filepath.Join(s.runzeo.dir, "Data.fs"))+soakFreeSpace)
	s.hold(time.Second, 4*time.Second, soakEvents()...)
	s.limitFiles(s.runzeo.process, -1)
	s.help("z")
}

// nativeFull fills the disk of one native backend while the other is disabled, or the disk that
// both share. runzeo then continues alone.
func (s *soak) nativeFull() {
	out := ""
	if s.random.IntN(2) == 0 {
		out = natives[s.random.IntN(2)]
		s.retryCommand([]int{0}, "disable", out)
		s.awaitCommits(20) // the disabled backend's file is now the smaller one
	}
	full := sizeOf(filepath.Join(s.backendDir("1"), "Data.fs"))
	full = max(full, sizeOf(filepath.Join(s.backendDir("2"), "Data.fs")))
	s.limitFiles(s.serve, full+soakFreeSpace)
	s.await("the disk is full", func() bool { in := s.inSync(); return !in["1"] && !in["2"] })
	s.hold(500*time.Millisecond, 3*time.Second)
	s.limitFiles(s.serve, -1)
	s.help("1")
	s.help("2")
	if out != "" {
		s.retryCommand([]int{0}, "recover", out)
	}
}

// nativeEmptied gives a native backend an empty disk.
func (s *soak) nativeEmptied() {
	name := natives[s.random.IntN(2)]
	s.retryCommand([]int{0}, "disable", name)
	s.wipe(name)
	s.hold(0, time.Second, soakEvents()...)
	s.retryCommand([]int{0}, "recover", name, "-wait")
}

// backendEmptied gives runzeo an empty disk, with or without disabling it first.
func (s *soak) backendEmptied() {
	told := s.random.IntN(2) == 0
	if told {
		s.retryCommand([]int{0}, "disable", "z")
	}
	s.runzeo.stop(s.ctx, s.t)
	s.runzeo.clear(s.t)
	s.hold(0, time.Second, soakEvents()...)
	s.startRunzeo()
	s.retryCommand([]int{0}, "recover", "z", "-wait")
}

func (s *soak) disabled() {
	name := soakBackends[s.random.IntN(len(soakBackends))]
	s.retryCommand([]int{0}, "disable", name)
	s.hold(0, 2*time.Second, soakEvents()...)
	s.retryCommand([]int{0}, "recover", name)
}

func (s *soak) serveKilled() {
	s.killServe()
	s.mustServe()
}

func (s *soak) serveTerminated() {
	s.terminateServe()
	s.mustServe()
}

func (s *soak) serveStopped() {
	signalProcess(s.t, s.serve, syscall.SIGSTOP)
	s.hold(50*time.Millisecond, 3*time.Second)
	signalProcess(s.t, s.serve, syscall.SIGCONT)
}

// packed runs a pack, which may fail if a backend is down or crashes.
func (s *soak) packed() { s.pack(nil) }

// pack runs a pack, and calls disturb during it if disturb is not nil.
func (s *soak) pack(disturb func()) {
	s.ledger.packBegins()
	cmd := exec.CommandContext(s.ctx, s.program, "pack", "-admin", "http://"+s.settings.admin, "-quiet")
	done := make(chan string, 1)
	go func() { // exits with the command
		out, err := cmd.CombinedOutput()
		done <- fmt.Sprintf("%v %s", err, strings.Join(strings.Fields(string(out)), " "))
	}()
	if disturb != nil {
		s.hold(0, 1500*time.Millisecond)
		disturb()
	}
	s.await("the pack ends", func() bool {
		select {
		case text := <-done:
			s.record.note("zeoraid pack", "%s", text)
			return true
		default:
			return false
		}
	})
	var last raidstorage.TID
	s.await("the last tid is known", func() bool {
		var err error
		last, err = s.operator.LastTID(s.ctx)
		return err == nil
	})
	s.ledger.packEnds(last) // also covers a pack that a restart repeats
}

func (s *soak) verified() {
	args := []string{"-quiet"}
	if s.random.IntN(2) == 0 {
		args = append(args, "-blobs")
	}
	if code, out := s.retryCommand([]int{0, 2}, "verify", args...); code == 2 && strings.Contains(out, "differ") {
		s.fault("verify: %s", out)
	}
}

// reloaded changes the read policy, and temporarily raises the write quorum to two.
func (s *soak) reloaded() {
	policies := []string{"round-robin", "least-latency", "primary-first"}
	s.settings.readPolicy = policies[s.random.IntN(len(policies))]
	s.settings.quorum = 2
	s.configure()
	s.retryCommand([]int{0, 2}, "reload") // refused if only one replica is in sync
	s.hold(0, time.Second)
	s.settings.quorum = 1
	s.configure()
	s.retryCommand([]int{0}, "reload")
}

// soakStandstill is the longest commit outage that a backend fault may cause: a vote timeout plus a
// read or finish timeout, and a margin for the machine.
const soakStandstill = 3*soakDeadline + time.Second

// checkStandstills compares the commit outages with the limit for each kind of fault. Time in which
// the machine itself stalled does not count.
func (s *soak) checkStandstills() {
	for _, g := range s.record.gaps() {
		bound := 30 * time.Second // includes server restarts
		switch g.kind {
		case "runzeo killed", "runzeo stopped", "network cut", "network half-open", "runzeo's disk full", "disabled":
			bound = soakStandstill
		}
		machine := s.stalls.within(g.from, g.to)
		if length := g.to.Sub(g.from); length > bound+machine {
			s.fault("commits stood still for %v, in %q: more than %v, and %v of the machine", length.Round(time.Millisecond), g.kind, bound, machine)
		}
	}
}
