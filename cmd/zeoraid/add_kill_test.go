//go:build long

package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Each step of the command prints a line, at which the child process kills itself.
func TestAddSurvivesAKillAtEachStep(t *testing.T) {
	const variable = "RAIDSTORAGE_KILLED_ADD"
	if words := strings.Fields(os.Getenv(variable)); len(words) > 0 {
		left, _ := strconv.Atoi(words[0])
		out := lineHook(func(line string) {
			fmt.Print(line)
			if strings.HasPrefix(line, "warning: ") || strings.HasPrefix(line, "reload: ") {
				return // their number varies
			}
			if left--; left == 0 {
				testutil.Must(t, syscall.Kill(os.Getpid(), syscall.SIGKILL))
				select {}
			}
		})
		if status := run(t.Context(), words[1:], out, out); status != exitClean {
			t.Fatalf("status %d", status)
		}
		return
	}
	program := executable(t)
	s := newGrowingSite(t)
	startServer(t, "serve", "-config", s.conf)
	for _, pattern := range []string{
		"add backup DIR/archiveN -name backupN -key-file DIR/keyN -mirror 1",
		"add backend DIR/diskN/zodb -name backendN -role spare -mirror 1",
		"add database databaseN DIR/leftN DIR/rightN",
	} {
		for step, isApplied := 1, false; !isApplied; step++ {
			command := strings.ReplaceAll(pattern, "N", strconv.Itoa(step))
			key := fmt.Sprint(s.dir, "/key", step)
			before := readText(t, s.conf)
			writeText(t, s.dir+"/.zeoraid.conf.new", "left by a kill inside the replacement")
			child := exec.CommandContext(t.Context(), program, "-test.run=^"+t.Name()+"$")
			child.Env = append(os.Environ(), fmt.Sprint(variable, "=", step, " ", strings.Join(s.args(command), " ")))
			out, err := child.CombinedOutput()
			if child.ProcessState == nil || child.ProcessState.Exited() {
				t.Fatalf("%s was not killed: %v\n%s", command, err, out)
			}
			isApplied = bytes.Contains(out, []byte("add "))
			keyBefore, _ := os.ReadFile(key)
			s.expect(exitClean, "is valid", "check -sample-time 0")
			if readText(t, s.conf) == before {
				s.expect(exitClean, "has been applied", command)
			} else {
				s.expect(exitFindings, "", command)
				s.expect(exitClean, "", "reload")
			}
			s.expect(exitClean, "no changes", "reload")
			name := strings.Fields(command)[1] + strconv.Itoa(step)
			if n := strings.Count(readText(t, s.conf), " "+name+">"); n != 1 {
				t.Fatalf("%s has added %d sections", command, n)
			}
			if keyBefore != nil && readText(t, key) != string(keyBefore) {
				t.Fatalf("%s has replaced the key", command)
			}
		}
	}
}
