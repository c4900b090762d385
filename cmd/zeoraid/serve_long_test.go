//go:build long

package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

// A server process is killed, restarted, and shut down by signals.
func TestServeSurvivesKillsAndStopsOnSignals(t *testing.T) {
	if ranInChild(t) {
		return
	}
	program, dir := executable(t), t.TempDir()
	tids := make(map[raidstorage.OID]raidstorage.TID)
	for oid, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGKILL, syscall.SIGTERM, syscall.SIGINT} {
		cmd, out, log := start(t, program, serveArgs(dir)...)
		s := &server{log: log, exit: make(chan int, 1)}
		s.await(t, out)
		for oid, tid := range tids {
			wantOne(t, s.zeo, oid, tid)
		}
		tids[raidstorage.OID(oid+1)] = commitOne(t, s.zeo, raidstorage.OID(oid+1))
		if err := cmd.Process.Signal(signal); err != nil {
			t.Fatal(err)
		}
		err := cmd.Wait()
		if exit, failed := errors.AsType[*exec.ExitError](err); signal == syscall.SIGKILL && !(failed && !exit.Exited()) {
			t.Errorf("%v: %v", signal, err)
		} else if signal != syscall.SIGKILL && err != nil {
			t.Errorf("%v: %v\n%s", signal, err, s.log)
		}
	}
	wantIntact(t, dir)
}

// The system's temporary directory may be too small for a blob, or may not exist.
func TestServeTakesBlobsWithoutATemporaryDirectory(t *testing.T) {
	program, dir := executable(t), t.TempDir()
	cmd, out, log := start(t, "/usr/bin/env", append([]string{"TMPDIR=" + dir + "/none", program}, serveArgs(dir)...)...)
	s := &server{log: log, exit: make(chan int, 1)}
	s.await(t, out)
	commitBlob(t, s.zeo, 2, strings.Repeat("large", 100_000))
	wantOne(t, s.zeo, 1, commitOne(t, s.zeo, 1))
	if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
		t.Errorf("%v\n%s", state, log)
	}
}

// The only up-to-date backend is unavailable. The server refuses to start without it and explains
// why, but starts when it is forced.
func TestServeRefusesToStartOnAStaleCopy(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, end := startServer(t, serveArgs(dir)...)
	commitOne(t, s.zeo, 0)
	if status, _, errs := runContext(t.Context(), "disable", "2", "-admin", s.admin); status != exitClean {
		t.Fatalf("disable: %d: %s", status, errs)
	}
	tid := commitOne(t, s.zeo, 1) // only backend 1 has it
	end()
	if status := s.exitStatus(t); status != exitClean {
		t.Fatalf("exit status %d:\n%s", status, s.log)
	}
	whole, away := filepath.Join(dir, "1", "Data.fs"), filepath.Join(dir, "away")
	if err := os.Rename(whole, away); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(whole, 0o777); err != nil { // prevents the creation of a new file
		t.Fatal(err)
	}
	conf := runnerFile(t, dir, "") // the same layout as with -data
	addKey(t, conf, "<raidstorage 1>", "open-timeout 1")
	status, _, errs := runContext(t.Context(), "serve", "-config", conf, "-admin", "127.0.0.1:0")
	if status != exitFindings || !strings.Contains(errs, "\n  1: recorded as in sync, but failed") || !strings.Contains(errs, "\nBring back an in-sync backend") {
		t.Fatalf("exit status %d:\n%s", status, errs)
	}
	forced, end := startServer(t, append(serveArgs(dir), "-force", "2")...)
	if _, err := client(t, forced.zeo).OpenBlob(t.Context(), 1, tid); err == nil {
		t.Error("the stale copy has what it cannot have")
	}
	end()
	if status := forced.exitStatus(t); status != exitClean {
		t.Fatalf("exit status %d:\n%s", status, forced.log)
	}
}

// A client that votes and never finishes uses up the grace period. An admin operation that waits
// for it still returns, and the server exits with the status of a clean shutdown.
func TestServeShutsDownDespiteAPendingVoteAndOperation(t *testing.T) {
	t.Parallel()
	for _, command := range [][]string{{"disable", "2"}, {"pack"}} {
		t.Run(command[0], func(t *testing.T) {
			t.Parallel()
			serving, end := context.WithCancel(t.Context())
			defer end()
			r, w := io.Pipe()
			var log bytes.Buffer // read after the server has exited
			exit := make(chan int, 1)
			go func() {
				exit <- run(serving, []string{"serve", "-data", t.TempDir(), "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0", "-grace", "300ms"}, w, &log)
				w.Close()
			}()
			line, _ := bufio.NewReader(r).ReadString('\n') // the log explains any failure
			ready := regexp.MustCompile(`zeo (\S+), control (\S+),`).FindStringSubmatch(line)
			if ready == nil {
				t.Fatalf("%q, exit status %d:\n%s", line, <-exit, &log)
			}
			for _, invalid := range [][]string{{"recover", "9"}, {"pack", "-days", "-1"}} {
				if status := run(t.Context(), append(invalid, "-admin", ready[2]), io.Discard, io.Discard); status != exitUnknown {
					t.Errorf("%v: exit status %d", invalid, status)
				}
			}
			voteWithoutFinish(t, ready[1])
			begun := make(chan struct{})
			client := make(chan int, 1)
			var out, errs bytes.Buffer
			go func() {
				client <- run(t.Context(), append(command, "-json", "-admin", ready[2]), io.MultiWriter(&out, &announce{text: `"begin"`, seen: begun}), &errs)
			}()
			<-begun // the operation now waits for the voted transaction
			end()
			select {
			case status := <-exit:
				if status != exitClean {
					t.Errorf("exit status %d:\n%s", status, &log)
				}
			case <-time.After(time.Minute):
				t.Fatal("the server did not shut down within a minute")
			}
			if status := <-client; status == exitClean || !strings.Contains(out.String(), `{"failure":`) ||
				strings.Contains(out.String(), `"kind":"unknown"`) {
				t.Errorf("%v: exit status %d\n%s%s", command, status, &out, &errs)
			}
		})
	}
}

// announce closes seen when text is written.
type announce struct {
	text string
	seen chan struct{}
	done bool
}

func (a *announce) Write(b []byte) (int, error) {
	if !a.done && bytes.Contains(b, []byte(a.text)) {
		a.done = true
		close(a.seen)
	}
	return len(b), nil
}
