//go:build interop && linux

package recoverytests

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// step is a moment of a restore: the nth time that a matching name appears or is deleted.
type step struct {
	command bool   // the command is killed there, and not the server
	file    string // below the host's data; BACKEND stands for the backend that has the host's name
	nth     int
}

// interrupt starts a restore, kills the command or the server at a step, and returns the command.
//
// Polling would miss most steps. Instead, inotify sends SIGSTOP to the victim at each change of a directory,
// and the victim continues only if that was not the step. It may get slightly further before the signal arrives.
func (h *host) interrupt(user uint32, line string, at step) *process {
	pattern := filepath.Join(h.dir, "data", strings.Replace(at.file, "BACKEND", h.name, 1))
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	testutil.Must(h.t, err)
	events := os.NewFile(uintptr(fd), "inotify")
	defer events.Close()
	_, err = unix.InotifyAddWatch(fd, filepath.Dir(pattern), unix.IN_CREATE|unix.IN_MOVED_TO|unix.IN_DELETE)
	testutil.Must(h.t, err)
	command, victim := h.spawn(user, line), h.server
	if at.command {
		victim = command
	}
	// O_ASYNC comes first, because it makes the caller the owner.
	for _, set := range [][2]int{{unix.F_SETFL, unix.O_ASYNC | unix.O_NONBLOCK}, {unix.F_SETOWN, victim.Pid()}, {unix.F_SETSIG, int(unix.SIGSTOP)}} {
		_, err := unix.FcntlInt(uintptr(fd), set[0], set[1])
		testutil.Must(h.t, err)
	}
	buffer, deadline := make([]byte, 1<<16), time.Now().Add(timeout)
	for seen := 0; seen < at.nth; {
		_ = victim.Signal(unix.SIGCONT) // it may have exited
		testutil.Must(h.t, events.SetReadDeadline(time.Now().Add(pollInterval)))
		n, err := events.Read(buffer)
		if err != nil && (time.Now().After(deadline) || command.Exited() && !command.wait()) {
			h.t.Fatalf("the restore does not reach %+v:\n%s", at, command.Output())
		}
		for rest := buffer[:n]; len(rest) > 0; {
			end := unix.SizeofInotifyEvent + binary.NativeEndian.Uint32(rest[unix.SizeofInotifyEvent-4:])
			if ok, _ := filepath.Match(filepath.Base(pattern), unix.ByteSliceToString(rest[unix.SizeofInotifyEvent:end])); ok {
				seen++
			}
			rest = rest[end:]
		}
	}
	victim.kill()
	h.step("killed at %+v, leaving %s", at, h.traces())
	return command
}

// traces describes how far a restore has got.
func (h *host) traces() string {
	text := "decision " + cmp.Or(h.decision(), "none")
	if barrier, _ := os.ReadFile(filepath.Join(h.dir, "data/state/main/barrier.json")); strings.Contains(string(barrier), `"id"`) {
		text += ", barrier"
	}
	for _, db := range databases() {
		file := filepath.Join(h.dir, "data", h.name, db, "Data.fs")
		var journal struct{ Phase int }
		if data, _ := os.ReadFile(file + ".installing"); json.Unmarshal(data, &journal) == nil {
			text += fmt.Sprintf(", %s in installation phase %d", db, journal.Phase)
		} else if _, err := os.Stat(file + ".staged/complete"); err == nil {
			text += ", " + db + " staged"
		} else if _, err := os.Stat(file + ".staged"); err == nil {
			text += ", " + db + " partly staged"
		}
	}
	return text
}
