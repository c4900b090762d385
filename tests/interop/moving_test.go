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
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// site is the starting point of docs/guide/moving.md: a buildout with one ZEO server for the storages 1 and
// catalog, and additional disks.
type site struct {
	root    string
	address string // the ZEO address
	admin   string
	replace *strings.Replacer // maps the page's paths to the test's
	program string            // zeoraid
	raid    *process          // nil if it is not running
}

// recipeConfig is the zeo.conf of plone.recipe.zeoserver 4.0.1 with its defaults, and with a second database.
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

<filestorage catalog>
  path %[1]s/var/filestorage/catalog.fs
  blob-dir %[1]s/var/blobstorage-catalog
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
	cmd.Env = append(os.Environ(), "TZ=UTC", "ZEORAID_ADMIN="+s.admin, "PATH="+filepath.Join(s.root, "path")+":"+os.Getenv("PATH"))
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
	step.Check(strings.Replace(s.types(ctx, t, step.Text), "storages 1 catalog", "storages 1", 1))
}

// followForEach follows a step about repozo for each database.
func (s *site) followForEach(ctx context.Context, t *testing.T, step *manual.Step) {
	t.Helper()
	out := s.types(ctx, t, strings.ReplaceAll(step.Text, "zeoraid restore", "zeoraid restore -mirror 1"))
	step.Check(strings.ReplaceAll(out, " -mirror 1\n", "\n"))
	s.types(ctx, t, strings.NewReplacer("zeoraid restore", "zeoraid restore -mirror catalog", "/mnt/backup/", "/mnt/backup/catalog/",
		"Data.fs", "catalog.fs", "var/blobstorage", "var/blobstorage-catalog", "unpacked.fs", "unpacked-catalog.fs").Replace(step.Text))
}

// edit replaces pairs of texts in a file of the site.
func (s *site) edit(t *testing.T, file string, pairs ...string) {
	t.Helper()
	path := filepath.Join(s.root, file)
	text := string(read(t, path))
	for pair := range slices.Chunk(pairs, 2) {
		old := s.replace.Replace(pair[0])
		if !strings.Contains(text, old) {
			t.Fatalf("%s lacks %q:\n%s", file, old, text)
		}
		text = strings.ReplaceAll(text, old, s.replace.Replace(pair[1]))
	}
	testutil.Must(t, os.WriteFile(path, []byte(text), 0o600))
}

// quoted returns the command that a page quotes within a sentence, and that begins with prefix.
func quoted(t *testing.T, page, prefix string) string {
	t.Helper()
	match := regexp.MustCompile("`(" + regexp.QuoteMeta(prefix) + "[^`]*)`").FindSubmatch(read(t, "../../"+page))
	if match == nil {
		t.Fatalf("%s has no command %s", page, prefix)
	}
	return string(match[1]) + "\n"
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
	status := manual.Find(t, "guide/moving.md", "zeoraid status -config etc/")
	within(t, time.Minute, "both backends to be in sync", func() bool { return s.shell(ctx, status.Text).Run() == nil })
	awaitStatusTable(t, status, func(block string) string { return s.types(ctx, t, block) })
	s.follow(ctx, t, manual.Find(t, "guide/moving.md", "zeoraid verify"))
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

// TestASiteMovesInAndOut follows docs/guide/moving.md from the first command to the last, while
// visitors write.
func TestASiteMovesInAndOut(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	backup := manual.Find(t, "guide/moving.md", "bin/repozo -B")
	prepare := manual.Find(t, "guide/moving.md", "zeoraid init -from")
	change := manual.Find(t, "guide/moving.md", "bin/zeoserver stop")
	back := manual.Find(t, "guide/moving.md", "bin/zeoserver start")
	s := newSite(ctx, t)
	s.follow(ctx, t, back) // start the original site
	v := s.visitors(ctx, t)
	v.waited(t, "before")
	s.types(ctx, t, quoted(t, "docs/guide/moving.md", "zeoraid fs check"))
	s.followForEach(ctx, t, backup)

	s.follow(ctx, t, prepare)
	s.edit(t, "etc/zeoraid.conf", "state-dir /srv/plone/etc/", "state-dir /mnt/system/",
		"</admin>", "</admin>\n<site plone>\ndatabase main 1\ndatabase catalog catalog\n</site>")
	v.waited(t, "preparing")
	s.follow(ctx, t, change)
	const most = 30 * time.Second // generous, for a busy machine
	if gap := v.waited(t, "moving in"); gap > most {
		t.Errorf("visitors waited %v", gap)
	}
	s.requireIdenticalBackends(ctx, t)
	v.waited(t, "in the mirror")

	// The way back begins with a power failure, which leaves a part of a transaction at the end of each file.
	s.raid.kill(ctx, t)
	s.types(ctx, t, "printf '\\177\\0\\0\\0\\0\\0\\0\\1' | tee -a var/filestorage/Data.fs var/filestorage/catalog.fs")
	s.types(ctx, t, "zeoraid serve -config etc/zeoraid.conf")
	s.requireIdenticalBackends(ctx, t)
	s.types(ctx, t, quoted(t, "docs/guide/moving.md", "zeoraid verify -blobs -repair"))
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
	s.followForEach(ctx, t, backup)
	saved := s.count(ctx, t)
	v.waited(t, "backup of the mirror")
	v.end(ctx, t)
	written := s.count(ctx, t)

	s.followForEach(ctx, t, manual.Find(t, "setups/archives.md", "bin/repozo -R"))
	s.followForEach(ctx, t, manual.Find(t, "setups/archives.md", "/mnt/backup/blobs -yes"))
	s.requireIdenticalBackends(ctx, t)
	restored := s.count(ctx, t)
	for i := range restored {
		if restored[i] == 0 || restored[i] > saved[i] || restored[i] >= written[i] {
			t.Errorf("%d blobs are restored; there were %d after the backup, and %d in the end", restored, saved, written)
		}
	}

	// The site's disk is lost, and the old server continues with the second replicas.
	s.types(ctx, t, "zeoraid disable first -mirror 1 -mirror catalog")
	s.end(ctx, t) // a disabled backend may still be saving its index
	s.types(ctx, t, "rm -r var/filestorage var/blobstorage*")
	s.edit(t, "parts/zeoserver/etc/zeo.conf",
		"/srv/plone/var/filestorage/catalog.fs", "/mnt/disk2/plone/storage-catalog/Data.fs",
		"/srv/plone/var/blobstorage-catalog", "/mnt/disk2/plone/storage-catalog/blobs",
		"/srv/plone/var/filestorage", "/mnt/disk2/plone/storage-1", "/srv/plone/var/blobstorage", "/mnt/disk2/plone/storage-1/blobs")
	s.follow(ctx, t, back)
	if n := s.count(ctx, t); n != restored {
		t.Errorf("the second copies have %d blobs, and the first ones %d", n, restored)
	}
}

// followReadme moves a site in and back by the README, and repairs the original files on the way back.
func (s *site) followReadme(ctx context.Context, t *testing.T) {
	v := s.visitors(ctx, t)
	v.waited(t, "before the README's steps")
	s.types(ctx, t, "cp parts/zeoserver/etc/zeo.conf . && "+quoted(t, "README.md", "zeoraid init"))
	s.edit(t, "zeoraid.conf", "state-dir /srv/plone/", "state-dir /mnt/system/")
	s.types(ctx, t, "bin/zeoserver stop\n"+quoted(t, "README.md", "zeoraid serve -config"))
	status := quoted(t, "README.md", "zeoraid status")
	within(t, time.Minute, "the second copies", func() bool { return s.shell(ctx, status).Run() == nil })
	v.waited(t, "in the README's mirror")
	v.end(ctx, t)
	written := s.count(ctx, t)

	s.types(ctx, t, `for dir in var/blobstorage*; do rm -f "$(find $dir/0x00 -name '*.blob' | sort | tail -1)"; done`)
	s.types(ctx, t, quoted(t, "README.md", "zeoraid verify"))
	s.types(ctx, t, status)
	s.end(ctx, t)
	s.types(ctx, t, "bin/zeoserver start")
	if n := s.count(ctx, t); n != written {
		t.Errorf("the old server has %d blobs, want %d", n, written)
	}
}

// end stops the visitors, which then look for every acknowledged commit.
func (v visitors) end(ctx context.Context, t *testing.T) {
	t.Helper()
	v.stdin.Close()
	v.wait(ctx, t)
}

// count reads all blobs of the site with a new client, and returns their number in each database.
func (s *site) count(ctx context.Context, t *testing.T) (n [2]int) {
	t.Helper()
	out := pythonOutput(ctx, t, "writer.py", "check", s.address, filepath.Join(t.TempDir(), "cache"))
	if _, err := fmt.Sscan(out, &n[0], &n[1]); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return n
}
