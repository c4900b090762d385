package running_test

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// A mirror must start when a backend's disk is missing. A storage without a mirror cannot be served
// in that case.
func TestOnlyAMirrorStartsWithAMissingDirectory(t *testing.T) {
	t.Parallel()
	c := configtest.Load(t, `<zeo>
address 8100
</zeo>
<raidstorage 1>
  <filestorage a>
    path Data.fs
  </filestorage>
  <filestorage b>
    path /no/such/dir/Data.fs
    blob-dir /no/such/dir/blobs
  </filestorage>
</raidstorage>
`, nil)
	if d := diff(configtest.Messages(c.Warnings), []string{
		`zeo.conf:9: path: the directory of "/no/such/dir/Data.fs" does not exist; create it, or mount its disk`,
		`zeo.conf:10: blob-dir: the directory of "/no/such/dir/blobs" does not exist; create it, or mount its disk`,
	}); d != "" {
		t.Error(d)
	}
}

// An existing database opens whatever its name looks like, and a new one may be in a directory with
// such a name.
func TestADatabaseWithANumberSignInItsName(t *testing.T) {
	t.Parallel()
	dir := configtest.MakeDirs(t, "site #1")
	path := filepath.Join(dir, "Data.fs # old")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	configtest.Open(t, configtest.Load(t, "<zeo>\naddress 1\n</zeo>\n<filestorage 1>\npath "+path+"\n</filestorage>\n<filestorage 2>\npath "+dir+"/site #1/Data.fs\n</filestorage>\n", nil))
}

// The blob disk of a storage without a mirror is not mounted. The storage may never have had blobs,
// so it is served. A log message lets the operator mount the disk before many blobs are written to
// the mount point.
func TestNewBlobDirectoryOfAnExistingDatabaseIsLogged(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := configtest.Load(t,
		fmt.Sprintf("<zeo>\naddress 1\n</zeo>\n<filestorage 1>\npath %[1]s/Data.fs\nblob-dir %[1]s/blobs\n</filestorage>\n", dir), nil)
	for i, want := range []bool{false, false, true, false} { // new, unchanged, without its blobs, unchanged
		if want {
			if err := os.RemoveAll(filepath.Join(dir, "blobs")); err != nil {
				t.Fatal(err)
			}
		}
		var log strings.Builder
		o, err := running.Open(t.Context(), c, slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Fatal(err)
		}
		configtest.Commit(t, o.Storages["1"], "kept")
		if err := o.Close(); err != nil {
			t.Fatal(err)
		}
		if got := strings.Contains(log.String(), "mount the disk that holds them"); got != want {
			t.Errorf("start %d: warning logged: %v, want %v\n%s", i+1, got, want, &log)
		}
	}
}

// Root has created the directory on a new disk, as a message advised, and the server runs as
// another user.
func TestDirectoryOwnedByAnotherUserIsReported(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "new disk")
	f := &config.FileStorage{Path: dir + "/Data.fs", BlobDir: "/mnt/blobs"}
	denied := &fs.PathError{Op: "open", Path: f.Path + ".lock", Err: syscall.EACCES}
	quoted := "'" + regexp.QuoteMeta(dir)
	for _, want := range []string{
		`mount its disk\..* as root, run: chown \S+ ` + quoted + `'$`,
		`as root, run: chown (\S+) ` + quoted + `'; chown -R \S+ ` + quoted + `/Data\.fs'\* /mnt/blobs$`,
	} {
		err := config.ExplainPermission(f, denied)
		if !errors.Is(err, denied) || !regexp.MustCompile(want).MatchString(err.Error()) {
			t.Errorf("%v, want %s", err, want)
		}
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(f.Path, nil, 0o600)); err != nil { // for the next iteration
			t.Fatal(err)
		}
	}
	if other := errors.New("no space"); config.ExplainPermission(f, other) != other {
		t.Error("any error is taken for one of the owner")
	}
}

// An earlier version took a comment for part of the path, and created such a file. Its disk may be
// missing, which must not prevent the mirror from starting.
func TestMissingBackendWithACommentInItsPathAllowsStartup(t *testing.T) {
	t.Parallel()
	dir := configtest.MakeDirs(t, "state")
	if err := os.WriteFile(filepath.Join(dir, "state", "membership.json"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	c := configtest.Load(t, fmt.Sprintf("<zeo>\naddress 1\n</zeo>\n<raidstorage 1>\nstate-dir %[1]s/state\n<filestorage a>\npath %[1]s/Data.fs # the first\n</filestorage>\n</raidstorage>\n", dir), nil)
	if all := configtest.Messages(c.Warnings); !strings.Contains(strings.Join(all, "\n"), "a comment needs a line of its own") {
		t.Errorf("the warnings are %q", all)
	}
}

func TestAnotherServersFileIsNamedWithItsProcess(t *testing.T) {
	t.Parallel()
	text := "<zeo>\naddress 1\n</zeo>\n<filestorage 1>\npath " + t.TempDir() + "/Data.fs\n</filestorage>\n"
	configtest.Open(t, configtest.Load(t, text, nil))
	want := fmt.Sprintf("to identify it, run: ps -fp %d", os.Getpid())
	if says := configtest.OpenFails(t, configtest.Load(t, text, nil)); !strings.Contains(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
}

func TestUnknownRemoteStorageErrorSuggestsAFix(t *testing.T) {
	t.Parallel()
	server := configtest.Serve(t, configtest.Load(t, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<mappingstorage main/>\n", nil))[0]
	text := "<zeo>\naddress 1\n</zeo>\n<zeoclient 1>\nserver " + server.Addr().String() + "\n</zeoclient>\n"
	want := `the key storage is "1", but must name a storage section on that server`
	if says := configtest.OpenFails(t, configtest.Load(t, text, nil)); !strings.Contains(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
}

func TestAMissingDirectoryIsNamed(t *testing.T) {
	t.Parallel()
	dir := t.TempDir() + "/disk"
	text := "<zeo>\naddress 1\n</zeo>\n<raidstorage 1>\nopen-timeout 1s\nstate-dir " + t.TempDir() + "\n<filestorage a>\npath " + dir + "/Data.fs\n</filestorage>\n</raidstorage>\n"
	want := fmt.Sprintf("directory %s does not exist; mount its disk or, if the disk is new, run: install -d -m 750 -o %d %[1]s", dir, os.Geteuid())
	if says := configtest.OpenFails(t, configtest.Load(t, text, nil)); !strings.Contains(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
}
