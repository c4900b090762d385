//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

// site is the starting point of docs/moving.md: a buildout with one ZEO server, and additional
// disks.
type site struct {
	root    string
	address string // the ZEO address
	admin   string
	replace *strings.Replacer // maps the page's paths to the test's
	program string            // zeoraid
	raid    *process          // nil if it is not running
}

// recipeConfig is the zeo.conf of plone.recipe.zeoserver 4.0.1 with its defaults.
const recipeConfig = `%%define INSTANCE %[1]s/parts/zeoserver

<zeo>
  address %[2]s
  read-only false
  invalidation-queue-size 100
  pid-filename %[1]s/var/zeoserver.pid


</zeo>

<filestorage 1>
  path %[1]s/var/filestorage/Data.fs
  blob-dir %[1]s/var/blobstorage


</filestorage>

<eventlog>
  level info
      <logfile>
      path %[1]s/var/log/zeoserver.log
      format %%(asctime)s %%(message)s

    </logfile>
</eventlog>

<runner>
  program $INSTANCE/bin/runzeo
  socket-name %[1]s/var/zeo.zdsock
  daemon true
  forever false
  backoff-limit 10
  exit-codes 0, 2
  directory $INSTANCE
  default-to-interactive true


  # This logfile should match the one in the zeo.conf file.
  # It is used by zdctl's logtail command, zdrun/zdctl doesn't write it.
  logfile %[1]s/var/log/zeoserver.log
</runner>


`

func newSite(ctx context.Context, t *testing.T) *site {
	t.Helper()
	dir := t.TempDir()
	s := &site{root: filepath.Join(dir, "plone"), address: freeAddress(t), admin: freeAddress(t), program: build(ctx, t)}
	s.replace = strings.NewReplacer("/srv/plone", s.root, "/mnt/", dir+"/")
	conf := filepath.Join(s.root, "parts/zeoserver/etc/zeo.conf")
	python := func(name string) string { return tool(t, "RAIDSTORAGE_PYTHON", name) }
	for path, text := range map[string]string{
		conf: fmt.Sprintf(recipeConfig, s.root, s.address),
		filepath.Join(s.root, "parts/zeoserver/bin/runzeo"): "#!/bin/sh\nexec " + python("runzeo") + " -C " + conf + "\n",
		filepath.Join(s.root, "bin/zeoserver"):              "#!/bin/sh\nexec " + python("zeoctl") + " -C " + conf + " \"$@\"\n",
		filepath.Join(s.root, "bin/repozo"):                 "#!/bin/sh\nexec " + python("repozo") + " \"$@\"\n",
		// Configure a separate admin address, because other tests run concurrently.
		filepath.Join(s.root, "path/zeoraid"):           "#!/bin/sh\nverb=$1\nshift\n[ $verb != init ] || set -- -admin " + s.admin + " \"$@\"\nexec " + s.program + " \"$verb\" \"$@\"\n",
		filepath.Join(s.root, "var/log/zeoserver.log"):  "",
		filepath.Join(s.root, "var/filestorage/README"): "",
	} {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		if t.Failed() {
			log := read(t, filepath.Join(s.root, "var/log/zeoserver.log"))
			t.Logf("the servers' log ends:\n%s", log[max(0, len(log)-5000):])
		}
	})
	t.Cleanup(func() { // runzeo is a daemon
		if out, err := exec.Command(filepath.Join(s.root, "bin/zeoserver"), "stop").CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
	})
	return s
}

// shell returns a shell that runs commands in the site's directory.
func (s *site) shell(ctx context.Context, commands string) *exec.Cmd {
	cmd := command(ctx, "sh", "-e", "-c", s.replace.Replace(commands))
	cmd.Dir = s.root
	cmd.Env = append(os.Environ(), "TZ=UTC", "PATH="+filepath.Join(s.root, "path")+":"+os.Getenv("PATH"))
	return cmd
}

// types runs a block of commands from the page, and returns their output. A foreground server must be
// the last command.
func (s *site) types(ctx context.Context, t *testing.T, block string) (output string) {
	t.Helper()
	before, serve, serves := strings.Cut(block, "zeoraid serve ")
	if before != "" {
		cmd := s.shell(ctx, strings.TrimSuffix(before, " &&\n"))
		log, err := os.Create(filepath.Join(t.TempDir(), "output")) // a daemon keeps it open
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		cmd.Stdout, cmd.Stderr = log, log
		if err := cmd.Run(); err != nil {
			t.Fatalf("%v\n%s\n%s", err, before, read(t, log.Name()))
		}
		output = string(read(t, log.Name()))
	}
	if !serves {
		return output
	}
	s.raid = start(t, s.shell(ctx, "exec zeoraid serve "+serve))
	return output + s.raid.readyLine(t)
}

// follow runs a block, and compares its output with the page.
func (s *site) follow(ctx context.Context, t *testing.T, step *manual.Step) {
	t.Helper()
	step.Check(s.types(ctx, t, step.Text))
}

// end interrupts the server, as Ctrl-C or a supervisor does.
func (s *site) end(ctx context.Context, t *testing.T) {
	t.Helper()
	if err := s.raid.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	s.raid.wait(ctx, t)
}

// requireIdenticalBackends waits until both replicas are in sync, and compares them.
func (s *site) requireIdenticalBackends(ctx context.Context, t *testing.T) {
	t.Helper()
	status := manual.Find(t, "moving.md", "zeoraid status -config etc/")
	within(t, time.Minute, "both backends to be in sync", func() bool { return s.shell(ctx, status.Text).Run() == nil })
	awaitStatusTable(t, status, func(block string) string { return s.types(ctx, t, block) })
	s.follow(ctx, t, manual.Find(t, "moving.md", "zeoraid verify"))
}

// visitors is a client process that writes continuously.
type visitors struct {
	*process
	lines *bufio.Scanner
}

func (s *site) visitors(ctx context.Context, t *testing.T) visitors {
	t.Helper()
	p := startPython(ctx, t, filepath.Join("testdata", "writer.py"), "write", s.address, filepath.Join(t.TempDir(), "cache"))
	return visitors{p, bufio.NewScanner(p.stdout)}
}

// waited waits for the next commit, and returns the longest wait for a commit since the previous
// call.
func (v visitors) waited(t *testing.T, since string) time.Duration {
	t.Helper()
	var said struct {
		Commits int
		Longest float64
	}
	if _, err := v.stdin.Write([]byte("\n")); err != nil {
		t.Fatal(err)
	}
	if !v.lines.Scan() {
		t.Fatalf("the application ended: %s", v.output())
	}
	if err := json.Unmarshal(v.lines.Bytes(), &said); err != nil {
		t.Fatal(err)
	}
	longest := time.Duration(said.Longest * float64(time.Second))
	t.Logf("%s: %d commits, the longest pause was %v", since, said.Commits, longest.Round(10*time.Millisecond))
	return longest
}

// TestASiteMovesInAndOut follows docs/moving.md from the first command to the last, while
// visitors write.
func TestASiteMovesInAndOut(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	backup := manual.Find(t, "moving.md", "bin/repozo -B")
	prepare := manual.Find(t, "moving.md", "zeoraid init -from")
	change := manual.Find(t, "moving.md", "bin/zeoserver stop")
	back := manual.Find(t, "moving.md", "bin/zeoserver start")
	s := newSite(ctx, t)
	s.follow(ctx, t, back) // start the original site
	v := s.visitors(ctx, t)
	v.waited(t, "before")
	s.follow(ctx, t, backup)

	s.follow(ctx, t, prepare)
	v.waited(t, "preparing")
	s.follow(ctx, t, change)
	const most = 30 * time.Second // generous, for a busy machine
	if gap := v.waited(t, "moving in"); gap > most {
		t.Errorf("visitors waited %v", gap)
	}
	s.requireIdenticalBackends(ctx, t)
	v.waited(t, "in the mirror")

	s.end(ctx, t)
	s.follow(ctx, t, back)
	if gap := v.waited(t, "back to one server"); gap > most {
		t.Errorf("visitors waited %v", gap)
	}
	s.follow(ctx, t, change)
	if gap := v.waited(t, "moving in again"); gap > most {
		t.Errorf("visitors waited %v", gap)
	}
	s.requireIdenticalBackends(ctx, t)
	s.follow(ctx, t, backup)
	saved := s.count(ctx, t)
	v.waited(t, "backup of the mirror")
	v.stdin.Close()
	v.wait(ctx, t) // it has found every acknowledged commit
	written := s.count(ctx, t)

	s.follow(ctx, t, manual.Find(t, "moving.md", "bin/repozo -R"))
	s.follow(ctx, t, manual.Find(t, "moving.md", "/mnt/backup/blobs -yes"))
	s.requireIdenticalBackends(ctx, t)
	restored := s.count(ctx, t)
	if restored == 0 || restored > saved || saved >= written {
		t.Errorf("%d blobs are restored; there were %d after the backup, and %d in the end", restored, saved, written)
	}
	s.end(ctx, t)

	// The site's disk is lost, and the old server continues with the second replica.
	conf, second := filepath.Join(s.root, "parts/zeoserver/etc/zeo.conf"), s.replace.Replace("/mnt/disk2/plone")
	text := strings.NewReplacer(s.root+"/var/filestorage", second, s.root+"/var/blobstorage", second+"/blobs").Replace(string(read(t, conf)))
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	s.follow(ctx, t, back)
	if n := s.count(ctx, t); n != restored {
		t.Errorf("the second copy has %d blobs, and the first one %d", n, restored)
	}
}

// count reads all blobs of the site with a new client, and returns their number.
func (s *site) count(ctx context.Context, t *testing.T) (n int) {
	t.Helper()
	out := pythonOutput(ctx, t, "writer.py", "check", s.address, filepath.Join(t.TempDir(), "cache"))
	if _, err := fmt.Sscan(out, &n); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return n
}
