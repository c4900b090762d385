//go:build interop && compare

package interop_test

import (
	"cmp"
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// layout describes a database of features.py. Its first transaction has the root. Each object is
// then written Revisions times. A zero count means 1.
type layout struct {
	Objects        int  `json:"objects"`
	Revisions      int  `json:"revisions"`
	PerTransaction int  `json:"per_transaction"`
	RecordBytes    int  `json:"record_bytes"` // 20 by default, besides the class
	BlobBytes      int  `json:"blob_bytes"`   // if positive, all objects are blobs
	Scattered      bool `json:"scattered"`
	Deleted        bool `json:"deleted"` // a container holds the objects, and a further transaction removes it from the root

	FirstTID uint64 `json:"first_tid"`
	TIDStep  uint64 `json:"tid_step"`
}

func (s sized) complete() layout {
	l := s.layout(s.n)
	l.Objects = max(l.Objects, 1)
	l.Revisions = max(l.Revisions, 1)
	l.PerTransaction = max(l.PerTransaction, 1)
	l.RecordBytes = cmp.Or(l.RecordBytes, 20)
	l.FirstTID = uint64(storage.TIDFromTime(time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)))
	l.TIDStep = 1 << 22
	return l
}

// after returns the tid with which all objects have the given number of revisions.
func (l layout) after(revisions int) storage.TID {
	transactions := revisions * ((l.Objects + l.PerTransaction - 1) / l.PerTransaction)
	return storage.TID(l.FirstTID + uint64(transactions)*l.TIDStep)
}

// featureBench has what the rows share.
type featureBench struct {
	program string
	dir     string // has a directory for each database that has been generated
}

func newFeatureBench(t *testing.T) *featureBench {
	t.Setenv("PYTHONPATH", "../../python")
	t.Setenv("PYTHONDONTWRITEBYTECODE", "1")
	t.Setenv("AWS_ACCESS_KEY_ID", "benchmark")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "benchmark-secret")
	return &featureBench{program: build(t.Context(), t), dir: t.TempDir()}
}

// An action does its work once, and returns the CPU time without that of its preparation.
type action func(*trial) time.Duration

// trial is one run of an action. It has its own servers and copies of the database.
type trial struct {
	*featureBench
	t       *testing.T
	ctx     context.Context
	db      sized
	layout  layout
	empty   bool              // whether servers and copies start without the database
	ssl     string            // the section of <zeo>, if any
	values  map[string]string // of the variables that have been expanded
	servers []*process        // their CPU time counts
}

func (b *featureBench) measure(t *testing.T, run action, db sized) time.Duration {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel() // ends the servers
	return run(&trial{featureBench: b, t: t, ctx: ctx, db: db, layout: db.complete(), values: map[string]string{}})
}

const repozoBackup = "python -m ZODB.scripts.repozo -B -z -r $out -f $file"

// expand replaces the variables of a command line. The first use of a variable prepares what it names.
func (r *trial) expand(line string) string {
	return os.Expand(line, func(name string) string {
		if _, ok := r.values[name]; !ok {
			r.values[name] = r.prepare(name)
		}
		return r.values[name]
	})
}

func (r *trial) prepare(variable string) string {
	switch variable {
	case "n":
		return strconv.Itoa(r.db.n)
	case "created": // the tid with which all objects exist
		return r.layout.after(1).String()
	case "end":
		return (r.layout.after(r.layout.Revisions) + 1).String()
	case "file": // must not be changed
		return r.database() + "/Data.fs"
	case "blobs":
		return r.database() + "/blobs"
	case "copy": // a directory with Data.fs and blobs
		return r.copyDatabase()
	case "out":
		return r.t.TempDir()
	case "mirror":
		return r.startMirror()
	case "admin":
		r.expand("$mirror")
		return r.values["admin"]
	case "runzeo":
		return r.startRunzeo()
	case "proxy":
		return r.startProxy()
	case "cachingProxy":
		return r.startProxy("-cache-size", "64MB")
	case "standby":
		return r.startStandby()
	case "newArchive":
		return r.initArchive(r.t.TempDir())
	case "newBucket":
		return r.initArchive("s3://bucket/archive?endpoint=http://" + r.startS3())
	case "archive":
		return r.backUp("$newArchive")
	case "bucket":
		return r.backUp("$newBucket")
	case "key":
		return r.t.TempDir() + "/key"
	case "newEncrypted":
		url := r.t.TempDir()
		r.run("zeoraid backup init -key-file $key " + url)
		return url
	case "encrypted":
		r.run("zeoraid copy -key-file $key -blob-dir $blobs $file $newEncrypted")
		return r.expand("$newEncrypted")
	case "repozo":
		return r.repozoRepository()
	}
	r.t.Fatalf("unknown variable $%s", variable)
	return ""
}

// run runs a command line, and returns the CPU time of the command.
func (r *trial) run(line string) time.Duration {
	r.t.Helper()
	args := strings.Fields(r.expand(line))
	switch args[0] {
	case "zeoraid":
		args[0] = r.program
	case "python":
		args[0] = testutil.Python(r.t)
	}
	cmd := command(r.ctx, args[0], args[1:]...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		r.t.Fatalf("%s: %v\n%s", cmd, err, &stderr)
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
}

// commands times command lines, and the servers that they name.
func commands(lines ...string) action {
	return func(r *trial) time.Duration {
		r.expand(strings.Join(lines, " "))
		before := r.serverCPU()
		var cpu time.Duration
		for _, line := range lines {
			cpu += r.run(line)
		}
		return cpu + r.serverCPU() - before
	}
}

// serverWork times the servers of target during a work of features.py.
func serverWork(work, target string) action {
	return func(r *trial) time.Duration { return r.work(work, target) }
}

// wholeWork is like serverWork, but also counts the Python process, without its start.
func wholeWork(work, target string) action {
	return func(r *trial) time.Duration { return r.work(work, target, "0") }
}

// overTLS is like serverWork. The server and the client share one certificate.
func overTLS(work, target string) action {
	return func(r *trial) time.Duration {
		file := r.t.TempDir() + "/certificate.pem"
		template := x509.Certificate{Subject: pkix.Name{CommonName: "benchmark"}}
		testutil.NewCertificate(r.t, template, nil).Write(r.t, file, file)
		r.t.Setenv("FEATURES_CERTIFICATE", file)
		r.ssl = fmt.Sprintf("<ssl>\n certificate %s\n authenticate %[1]s\n</ssl>\n", file)
		return r.work(work, target)
	}
}

func undeleteAfterPack(r *trial) time.Duration {
	r.work("pack", "zeo:$mirror")
	r.awaitIdle()
	container := r.layout.oid(r.layout.Objects)
	return commands(fmt.Sprintf("zeoraid undelete -oid %v -before $end -blob-dir $blobs -dest $mirror -yes $file", container))(r)
}

func (r *trial) work(work, target string, pids ...string) time.Duration {
	r.empty = work == "commit" || work == "merge"
	target = r.expand(target)
	for _, server := range r.servers {
		pids = append(pids, strconv.Itoa(server.Pid()))
	}
	printed := r.python(work, append([]string{target, r.t.TempDir()}, pids...)...)
	seconds, err := strconv.ParseFloat(strings.TrimSpace(printed), 64)
	testutil.Must(r.t, err)
	return time.Duration(seconds * float64(time.Second))
}

func (r *trial) python(work string, args ...string) string {
	encoded, err := json.Marshal(r.layout)
	testutil.Must(r.t, err)
	return must(r.t, ".", testutil.Python(r.t), append([]string{"testdata/features.py", work, string(encoded)}, args...)...)
}

// database returns the directory of the generated database.
func (r *trial) database() string {
	dir := filepath.Join(r.dir, fmt.Sprint(r.db.n, strings.ReplaceAll(r.db.name, " ", "-")))
	if _, err := os.Stat(dir); err != nil {
		made := r.t.TempDir()
		r.python("make", made)
		testutil.Must(r.t, os.Rename(made, dir))
	}
	return dir
}

func (r *trial) copyDatabase() string {
	dir := r.t.TempDir()
	if !r.empty {
		r.run("cp -a $file $file.index $blobs " + dir)
	}
	return dir
}

// processCPU reads the clock of a process, which is more precise than the ticks in /proc. Pid 0 is this process.
func processCPU(t *testing.T, pid int) time.Duration {
	var now unix.Timespec
	testutil.Must(t, unix.ClockGettime(int32(^pid<<3|2), &now)) // the id that clock_getcpuclockid returns
	return time.Duration(now.Nano())
}

func (r *trial) serverCPU() (cpu time.Duration) {
	for _, server := range r.servers {
		cpu += processCPU(r.t, server.Pid())
	}
	return cpu
}

// awaitIdle waits until the servers have finished the background work of their start.
func (r *trial) awaitIdle() {
	const interval = 100 * time.Millisecond
	last := -interval
	testutil.Eventually(r.t, time.Minute, interval, "the servers are idle", func() bool {
		now := r.serverCPU()
		used := now - last
		last = now
		return used < interval/10
	})
}

// serveMirrors starts a server with a mirror for each pair of directories.
func (r *trial) serveMirrors(pairs ...[2]string) *raid {
	var conf strings.Builder
	fmt.Fprintf(&conf, "<zeo>\n address %s\n%s</zeo>\n<admin>\n address %s\n</admin>\n", freeAddress(r.t), r.ssl, freeAddress(r.t))
	for i, dirs := range pairs {
		fmt.Fprintf(&conf, "<raidstorage %d>\n state-dir %s\n", i+1, r.t.TempDir())
		for j, dir := range dirs {
			fmt.Fprintf(&conf, " <filestorage b%d>\n  path %s/Data.fs\n  blob-dir %[2]s/blobs\n </filestorage>\n", j, dir)
		}
		conf.WriteString("</raidstorage>\n")
	}
	server := startRaid(r.ctx, r.t, conf.String())
	r.servers = append(r.servers, server.process)
	r.values["admin"] = server.admin
	testutil.Eventually(r.t, 5*time.Minute, 50*time.Millisecond, "all backends are in sync", func() bool {
		status, err := admin.Client{URL: server.admin}.Status(r.ctx)
		testutil.Must(r.t, err)
		for _, mirror := range status.Mirrors {
			if mirror.Condition != "optimal" {
				return false
			}
		}
		return true
	})
	return server
}

// startMirror returns the address of a mirror of two files. It has been verified, so its reads are checked.
func (r *trial) startMirror() string {
	server := r.serveMirrors([2]string{r.copyDatabase(), r.copyDatabase()})
	r.run("zeoraid verify -admin $admin -blobs")
	r.awaitIdle()
	return server.zeo
}

func firstStart(r *trial) time.Duration {
	r.startMirror()
	return r.serverCPU()
}

func firstFill(r *trial) time.Duration {
	r.serveMirrors([2]string{r.copyDatabase(), r.t.TempDir()})
	r.awaitIdle()
	return r.serverCPU()
}

func idleMirrors(r *trial) time.Duration {
	var pairs [][2]string
	for range r.db.n {
		pairs = append(pairs, [2]string{r.copyDatabase(), r.copyDatabase()})
	}
	r.serveMirrors(pairs...)
	r.awaitIdle()
	before := r.serverCPU()
	<-time.After(6 * time.Second) // the period that is measured, which has whole rounds of checks
	return r.serverCPU() - before
}

func (r *trial) startRunzeo() string {
	server := newRunzeo(r.t, r.t.TempDir())
	conf, err := os.ReadFile(server.conf)
	testutil.Must(r.t, err)
	testutil.Must(r.t, os.WriteFile(server.conf, []byte(strings.Replace(string(conf), "</zeo>", r.ssl+"</zeo>", 1)), 0o600))
	if !r.empty {
		r.run("cp -a $file $file.index $blobs " + server.dir)
	}
	server.start(r.ctx, r.t)
	r.servers = append(r.servers, server.process)
	return server.address
}

// listen starts a program, and waits until it listens on address.
func (r *trial) listen(address, program string, args ...string) *process {
	p := start(r.t, exec.CommandContext(r.ctx, program, args...))
	go io.Copy(io.Discard, p.stdout)
	testutil.Must(r.t, p.AwaitListener(r.ctx, address))
	return p
}

func (r *trial) startProxy(flags ...string) string {
	address := freeAddress(r.t)
	args := slices.Concat([]string{"proxy"}, flags, []string{address, r.expand("$mirror")})
	proxy := r.listen(address, r.program, args...)
	r.servers = append(r.servers, proxy)
	return address
}

// startStandby returns the address of the standby in a cluster of two hosts. Both hosts count, but not etcd.
func (r *trial) startStandby() string {
	rig := newEmbeddedRig(r.t, "one", "two")
	rig.ctx = r.ctx
	rig.useExternalEtcd(1)
	rig.install(rig.hosts...)
	if !r.empty {
		for _, host := range rig.hosts {
			r.run("cp -a $file " + host.path("disk", "1.fs"))
			r.run("cp -a $blobs " + host.path("disk", "1-blobs"))
		}
	}
	rig.start(rig.hosts...)
	leader := rig.settle()
	r.run("zeoraid verify -blobs -admin " + leader.ip + embeddedAdmin)
	for _, host := range rig.hosts {
		r.servers = append(r.servers, host.process)
	}
	r.awaitIdle()
	return rig.others(leader)[0].ip + embeddedZEO
}

// startS3 returns the address of an S3 server with one bucket. Its CPU time does not count.
func (r *trial) startS3() string {
	program := os.Getenv("RAIDSTORAGE_VERSITYGW")
	if program == "" {
		program = strings.TrimSpace(must(r.t, ".", "../../.ci/s3", "versitygw"))
	}
	dir := r.t.TempDir()
	testutil.Must(r.t, os.Mkdir(dir+"/bucket", 0o700))
	address := freeAddress(r.t)
	r.listen(address, program, "--quiet", "--port", address,
		"--access", os.Getenv("AWS_ACCESS_KEY_ID"), "--secret", os.Getenv("AWS_SECRET_ACCESS_KEY"), "posix", dir)
	return address
}

// repozoRepository returns a backup of the database, which rows share because its compression takes long.
func (r *trial) repozoRepository() string {
	dir := r.database() + "/repozo"
	if _, err := os.Stat(dir); err != nil {
		testutil.Must(r.t, os.Mkdir(dir, 0o700))
		r.run(strings.Replace(repozoBackup, "$out", dir, 1))
	}
	return dir
}

func (r *trial) initArchive(url string) string {
	r.run("zeoraid backup init " + url)
	return url
}

func (r *trial) backUp(archive string) string {
	r.run("zeoraid copy -blob-dir $blobs $file " + archive)
	return r.expand(archive)
}
