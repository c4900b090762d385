package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestInitTwoDisks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, disks := filepath.Join(dir, "my $etc/z.conf"), []string{filepath.Join(dir, "disk #1"), filepath.Join(dir, "$HOME/${x} $(Y)")}
	runExpecting(t, exitClean, "same file system", "init", "-config", path, "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0", disks[0], disks[1])
	// The suggestions in the comments must work too.
	text := regexp.MustCompile(`#(pack-|<|  url)`).ReplaceAllString(readText(t, path), "$1")
	writeText(t, path, strings.Replace(text, "/mnt/backup", dir, 1))
	runExpecting(t, exitClean, "", "backup", "init", filepath.Join(dir, "zeoraid-1"))
	runExpecting(t, exitClean, "0 errors, 0 warnings", "check", "-config", path)
	s, _ := startServer(t, "serve", "-config", path)
	wantOne(t, s.zeo, 1, commitOne(t, s.zeo, 1))
	runExpecting(t, exitClean, "sun 03:00 UTC", "status", "-json", "-admin", s.admin)
	for _, disk := range disks {
		if !strings.Contains(readText(t, filepath.Join(disk, "Data.fs")), "ZODB.blob") {
			t.Errorf("%s lacks the commit", disk)
		}
	}
}

func TestInitFromZEOConfiguration(t *testing.T) {
	t.Setenv("ZEO_QUEUE", "4711")
	dir := t.TempDir()
	t.Chdir(dir)
	writeText(t, "old $/storage.conf", "<blobstorage 1>\nblob-dir $VAR/blobs\n<filestorage>\npath $VAR/Data.fs\npack-gc false\n</filestorage>\n</blobstorage>\n")
	writeText(t, "old $/zeo.conf", "%define VAR old $$\n<zeo>\naddress 127.0.0.1:0\ninvalidation-queue-size $(ZEO_QUEUE)\npid-filename $VAR/pid\n</zeo>\n"+
		"%include storage.conf\n<runner>\nprogram runzeo\n</runner>\n")
	args := []string{"init", "-from", "old $/zeo.conf", "-admin", "127.0.0.1:0", "disk2"}
	runExpecting(t, exitFindings, "Data.fs\" does not exist", args...)
	old, stop := startServer(t, "serve", "-config", "old $/zeo.conf", "-admin", "127.0.0.1:0")
	tid := commitOne(t, old.zeo, 1)
	runExpecting(t, exitClean, "stop the old server", args...)
	stop()
	old.exitStatus(t)

	path := filepath.Join(dir, "zeoraid.conf")
	if text := readText(t, path); strings.Count(text, "pack-gc false") != 2 || !strings.Contains(text, "invalidation-queue-size $(ZEO_QUEUE)") {
		t.Errorf("options are lost:\n%s", text)
	}
	t.Chdir(t.TempDir())
	runExpecting(t, exitClean, "0 errors, 0 warnings", "check", "-config", path)
	s, _ := startServer(t, "serve", "-config", path)
	awaitStatusAt(t, s.admin, "optimal")
	runExpecting(t, exitClean, "", "disable", "first", "-admin", s.admin)
	wantOne(t, s.zeo, 1, tid)
	commitOne(t, s.zeo, 2)
}

// The default quorum of three backends would stop all commits until a second one is filled.
func TestInitFromZEOKeepsCommitsWhileFilling(t *testing.T) {
	t.Chdir(t.TempDir())
	writeText(t, "zeo.conf", "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<filestorage 1>\npath Data.fs\nblob-dir blobs\n</filestorage>\n")
	old, stop := startServer(t, "serve", "-config", "zeo.conf", "-admin", "127.0.0.1:0")
	commitOne(t, old.zeo, 1)
	stop()
	old.exitStatus(t)
	runExpecting(t, exitClean, "Remove write-quorum 1", "init", "-from", "zeo.conf", "-admin", "127.0.0.1:0", "disk2", "disk3")
	writeText(t, "zeoraid.conf", strings.Replace(readText(t, "zeoraid.conf"), "</raidstorage>", "auto-recover no\n</raidstorage>", 1))
	s, _ := startServer(t, "serve", "-config", "zeoraid.conf")
	commitOne(t, s.zeo, 2)
}

func TestInitWritesASecuredClusterThatWorksInAnyDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	source, disk := filepath.Join(dir, "laptop/zeoraid.conf"), filepath.Join(dir, "srv/zodb")
	status, out, errs := runCommand(t, "init", "-config", source, "-hosts", "one=192.0.2.1,two=192.0.2.2", "-witness", "three=192.0.2.3", disk)
	if status != exitClean || errs != "" || strings.Contains(out, "mkdir") || strings.Contains(out, "-host") {
		t.Fatalf("status %d: %s%s", status, out, errs)
	}
	for _, want := range []string{
		"zeo at 192.0.2.1:8100 192.0.2.2:8100 192.0.2.3:8100: anyone who can reach it can read and change the databases",
		"admin at 192.0.2.1:8180 192.0.2.2:8180 192.0.2.3:8180: anyone who can reach it can read the status; changes need the token",
		"admin at 127.0.0.1:8180: every user of this machine can read the status",
		"To serve a floating or second address, remove own-address-only",
		"cluster at 192.0.2.1:8200 192.0.2.2:8200 192.0.2.3:8200: encrypted, and needs a host certificate",
		"192.0.2.3:8201 192.0.2.3:8202: encrypted, and needs a host certificate",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is missing in:\n%s", want, out)
		}
	}
	host := filepath.Join(dir, "my $host")
	if err := os.Rename(filepath.Dir(source), host); err != nil {
		t.Fatal(err)
	}
	token, secret := filepath.Join(host, "zeoraid.token"), filepath.Join(host, "zeoraid.secret")
	for _, path := range []string{token, secret} {
		if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
			t.Errorf("%s has the wrong mode: %v, %v", path, info, err)
		}
	}
	if readText(t, token) == readText(t, secret) {
		t.Error("the token reveals the secret")
	}
	path := filepath.Join(host, "zeoraid.conf")
	for name, backends := range map[string]int{"one": 1, "two": 1, "three": 0} {
		runExpecting(t, exitClean, "0 errors, 0 warnings", "check", "-strict", "-config", path, "-host", name)
		cfg, err := config.Load(path, config.Options{Host: name})
		if err != nil {
			t.Fatal(err)
		}
		self, _ := cfg.Cluster.This()
		m := cfg.Here()[0].Kind.(*config.Mirror)
		if !cfg.Cluster.Embedded() || len(m.Members) != backends || self.NeverLead != (backends == 0) || m.StateDir != filepath.Join(host, "1-state") {
			t.Errorf("host %+v has %+v", self, m)
		}
	}
}

func TestInitKeepsAGivenAddressOfAClusterOpen(t *testing.T) {
	t.Chdir(t.TempDir())
	writeText(t, "old/Data.fs", "FS21")
	writeText(t, "zeo.conf", "<zeo>\naddress 8100\n</zeo>\n<filestorage 1>\npath old/Data.fs\n</filestorage>\n")
	for i, c := range []struct{ flags, want string }{
		{"-listen 0.0.0.0:8100 -hosts a=h1,b=h2,c=h3", "zeo at 0.0.0.0:8100: anyone"},
		{"-admin 0.0.0.0:8180 -hosts a=h1,b=h2,c=h3", "admin at 0.0.0.0:8180: anyone"},
		{"-from zeo.conf -hosts a=h1,b=h2,c=h3", "zeo at :8100: anyone"},
		{"-listen 8100 -hosts a=2001:db8::1,b=2001:db8::2,c=2001:db8::3", "admin at [::]:8180: anyone"},
	} {
		runExpecting(t, exitClean, c.want, strings.Fields(fmt.Sprintf("init -config %d.conf %s new", i, c.flags))...)
	}
}

// With a umask in <runner>, only the directory keeps other users from reading a new Data.fs.
func TestInitClosesTheDirectoriesOfBackendsToOtherUsers(t *testing.T) {
	t.Chdir(t.TempDir())
	defer syscall.Umask(syscall.Umask(0o022))
	runExpecting(t, exitClean, "", "init", "-config", "first/zeoraid.conf", "-admin", "127.0.0.1:0", "first", "disk/second")
	for dir, want := range map[string]os.FileMode{"first": 0o750, "disk": 0o755, "disk/second": 0o750} {
		info, err := os.Stat(dir)
		testutil.Must(t, err)
		if got := info.Mode().Perm(); got != want {
			t.Errorf("%s has the mode %o, want %o", dir, got, want)
		}
	}
}

// If the disk of the existing database were not mounted, its host would offer an empty one.
func TestInitLetsNoHostCreateTheDirectoryOfAnExistingDatabase(t *testing.T) {
	t.Chdir(t.TempDir())
	writeText(t, "old/Data.fs", "FS21")
	writeText(t, "zeo.conf", "<zeo>\naddress 0.0.0.0:8100\n</zeo>\n<filestorage 1>\npath old/Data.fs\n</filestorage>\n")
	runExpecting(t, exitClean, "-host NAME", "init", "-from", "zeo.conf", "-hosts", "a=h1,b=h2,c=h3", "new")
	cfg, err := config.Load("zeoraid.conf", config.Options{Host: "a"})
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range cfg.Storages[0].Kind.(*config.Mirror).Members {
		if got := b.Kind.(*config.FileStorage).CreateDir; got != (b.Host != "a") {
			t.Errorf("create-dir is %v on host %s", got, b.Host)
		}
	}
}

func TestInitGivesNoClusterTheOldServersOwnAddress(t *testing.T) {
	t.Chdir(t.TempDir())
	writeText(t, "old/Data.fs", "FS21")
	writeText(t, "zeo.conf", "<zeo>\naddress h1:8101\n</zeo>\n<admin>\naddress h1:8181\n</admin>\n<filestorage 1>\npath old/Data.fs\n</filestorage>\n")
	args := []string{"init", "-from", "zeo.conf", "-hosts", "a=h1,b=h2,c=h3", "new"}
	for _, advice := range []string{"-listen 0.0.0.0:8101", "-admin 0.0.0.0:8181"} {
		runExpecting(t, exitFindings, advice, args...)
		args = append(args, strings.Fields(advice)...)
	}
	runExpecting(t, exitClean, "0.0.0.0:8101", args...)
	runExpecting(t, exitClean, "may not work on every host", "init", "-config", "floating.conf", "-from", "zeo.conf", "-hosts", "a=h2,b=h3,c=h4", "new")
}

func TestInitWarnsOfFragileClusters(t *testing.T) {
	t.Parallel()
	for hosts, want := range map[string]string{
		"a=h1,b=h2,c=h3,d=h4": "4 hosts survive no more failures than 3",
		"a=h1,b=h2,c=h1:8203": "hosts a and c share a machine",
	} {
		dir := t.TempDir()
		runExpecting(t, exitClean, want, "init", "-config", filepath.Join(dir, "z.conf"), "-hosts", hosts, dir)
	}
}

func TestInitRefusesAndLeavesNothing(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"taken.conf", "secret.token", "kept.secret", "full/Data.fs", "used/1-state/membership.json"} {
		writeText(t, name, "precious")
	}
	names := func() string {
		all, _ := filepath.Glob("*")
		return strings.Join(all, " ")
	}
	before := names()
	for args, want := range map[string]string{
		"-config taken.conf a b":                   "taken.conf exists",
		"-config secret.conf -admin 0.0.0.0:1 a b": "secret.token: file exists",
		"-config used/z.conf a b":                  "may belong to another mirror",
		"a":                                        "needs two backends",
		"a full":                                   "new backends must be empty",
		"-config etc/z.conf a/b a/b":               "already used",
		"a b\n</filestorage>":                      "line break",
		"-listen 127.0.0.1:99999 a b":              "port 99999",
		"-from taken.conf a":                       "taken.conf:1: ",
		"-hosts one=10.0.0.1,two=10.0.0.2 a":       "-witness NAME=ADDRESS",
		"-hosts a=h1 -witness b=h2,c=h3 a":         "two hosts with a backend",
		"-witness c=h3 a b":                        "two hosts with a backend",
		"-hosts a=h1,b=h2 -witness c=h3 -etcd http://h4:1 a": "omit -witness",
		"-hosts a=h1,b=h2 -witness a=h3 a":                   "two sections are named",
		"-hosts a=h1,b=h2 -witness c=h1:8202 a":              "differ by at least 3",
		"-hosts a=h1,b=h1:8198,c=h3 a":                       "differ by at least 3",
		"-hosts a=h1,b=h2,c=h3:8099 a":                       "0.0.0.0:8100 has one of them",
		"-hosts a=h1,b=h2,c=h3:65534 a":                      "choose a lower one",
		"-config kept.conf -hosts a=h1,b=h2,c=h3 a":          "kept.secret: file exists",
		"-hosts one,two -etcd http://127.0.0.1:1 a":          "NAME=ADDRESS",
		"-hosts a=10.0.0.1,b=10.0.0.2 -etcd 127.0.0.1 a":     "not a valid etcd URL",
	} {
		runExpecting(t, exitFindings, want, append([]string{"init"}, strings.Split(args, " ")...)...)
		if after := names(); after != before || readText(t, "taken.conf")+readText(t, "secret.token") != "preciousprecious" {
			t.Fatalf("init %s has left %s", args, after)
		}
	}
}

func TestInitGivesEachSiteOfOneDirectoryItsOwnAdminAddress(t *testing.T) {
	t.Chdir(t.TempDir())
	initialize := func(status int, text, site, file string, flags ...string) {
		t.Helper()
		writeText(t, site+"/Data.fs", "FS21")
		writeText(t, site+"/zeo.conf", "<zeo>\naddress 0.0.0.0:0\n</zeo>\n<filestorage 1>\npath "+site+"/Data.fs\n</filestorage>\n")
		runExpecting(t, status, text, append([]string{"init", "-from", site + "/zeo.conf", "-config", "etc/" + file, "disk/" + site}, flags...)...)
	}
	initialize(exitClean, "admin at 127.0.0.1:8180", "shop", "shop.conf")
	initialize(exitClean, "admin at 127.0.0.1:8180", "shop", "alternative.conf")
	initialize(exitClean, "admin at 127.0.0.1:8181", "intranet", "intranet.conf")
	for _, address := range []string{"8181", "localhost:8181", "0.0.0.0:8181"} {
		initialize(exitFindings, "intranet.conf", "wiki", "wiki.conf", "-admin", address)
	}
	initialize(exitClean, "admin at 127.0.0.2:8181", "wiki", "wiki.conf", "-admin", "127.0.0.2:8181")

	const etcd = "-etcd=http://127.0.0.1:1"
	initialize(exitClean, "-admin 127.0.0.1:8182", "blog", "blog.conf", etcd, "-hosts", "a=192.0.2.1,b=192.0.2.2")
	initialize(exitClean, "-admin 127.0.0.1:8182", "remote", "remote.conf", etcd, "-hosts", "a=192.0.2.3,b=192.0.2.4")
	initialize(exitClean, "-admin 127.0.0.1:8183", "news", "news.conf", etcd, "-hosts", "a=192.0.2.1:8300,b=192.0.2.2:8300")
}

func TestInitChoosesNoAdminPortThatZEOClientsUse(t *testing.T) {
	t.Chdir(t.TempDir())
	for site, port := range map[string]string{"shop": "8180", "wiki": "8181"} {
		writeText(t, site+"/Data.fs", "FS21")
		writeText(t, "etc/zeo-"+site+".conf", "<zeo>\naddress "+port+"\n</zeo>\n<filestorage 1>\npath "+site+"/Data.fs\n</filestorage>\n")
	}
	runExpecting(t, exitClean, "admin at 127.0.0.1:8182", "init", "-from", "etc/zeo-shop.conf", "-config", "etc/shop.conf", "disk/shop")
	runExpecting(t, exitClean, "admin at 127.0.0.1:8184", "init", "-listen", "127.0.0.1:8183", "-config", "etc/new.conf", "a", "b")
}

func TestInitKeepsTwoSitesOfOneDirectoryApart(t *testing.T) {
	t.Chdir(t.TempDir())
	initialize := func(status int, text, site, file, disk string) {
		t.Helper()
		writeText(t, site+"/Data.fs", "FS21")
		writeText(t, site+"/zeo.conf", "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<filestorage 1>\npath "+site+"/Data.fs\n"+
			"blob-dir "+site+"/blobs\n</filestorage>\n")
		runExpecting(t, status, text, "init", "-from", site+"/zeo.conf", "-admin", "127.0.0.1:0", "-config", "etc/"+file, disk)
	}
	initialize(exitClean, "", "shop", "shop.conf", "disk/shop")
	initialize(exitFindings, "is a backend of another database", "intranet", "intranet.conf", "disk/shop")
	initialize(exitClean, "", "intranet", "intranet.conf", "disk/intranet")
	initialize(exitClean, "", "shop", "alternative.conf", "disk/shop")
	for _, file := range []string{"etc/shop.conf", "etc/intranet.conf"} {
		runExpecting(t, exitClean, "0 errors, 0 warnings", "check", "-config", file)
		s, _ := startServer(t, "serve", "-config", file)
		commitOne(t, s.zeo, 1)
	}

	writeText(t, "etc/edited.conf", strings.Replace(readText(t, "etc/intranet.conf"), "intranet-1-state", "1-state", 1))
	runExpecting(t, exitClean, "belongs to mirror 1 of", "check", "-config", "etc/edited.conf")
	writeText(t, "etc/draft.conf", readText(t, "etc/shop.conf"))
	runExpecting(t, exitClean, "0 errors, 0 warnings", "check", "-config", "etc/draft.conf")
}
