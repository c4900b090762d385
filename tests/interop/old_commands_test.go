//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// deleteFolder creates and deletes a folder, with strings that are not ASCII. It prints the oid and both tids.
const deleteFolder = `
import sys, transaction, ZEO, ZODB.blob, persistent.mapping
db = ZEO.DB(("127.0.0.1", int(sys.argv[1].split(":")[1])), blob_dir="cache")
root = db.open().root()
root["folder"] = folder = persistent.mapping.PersistentMapping(title="caf\xe9", logo=ZODB.blob.Blob("\xff"))
transaction.get().setExtendedInfo("why", ["caf\xe9", "caf\xc3\xa9", u"caf\xe9"])
transaction.commit()
del root["folder"]
transaction.get().note(u"delete caf\xe9")
transaction.commit()
print folder._p_oid.encode("hex"), folder._p_serial.encode("hex"), db.lastTransaction().encode("hex")
db.close()
`

// compareFiles fails unless Python 2 opens all files, and finds the same transactions in them. ZEO 5.2 writes
// the record of a blob twice.
const compareFiles = `
import sys, ZODB.FileStorage
logs = [repr([(t.tid, t.description, t.extension, sorted({r.oid: r.data for r in t}.items()))
    for t in ZODB.FileStorage.FileStorage(path, read_only=True).iterator()]) for path in sys.argv[1:]]
assert len(set(logs)) == 1, logs
`

// python2Command is a command line, its exit status, and a part of its output.
type python2Command struct {
	line   string
	status int
	text   string
}

func python2ClientCommands() []python2Command {
	return []python2Command{
		{"log $ZEO", 0, "delete café"},
		{"log $ZEO -unlinked $DELETED", 0, "$OID"},
		{"show $ZEO folder/title -before $DELETED", 0, `"value":{"@b":"Y2Fm6Q=="}`},
		{"show $ZEO -changes $DELETED", 0, `{"key":"folder","old":{"@ref":["$OID"`},
		{"show $ZEO -history", 0, "delete café"},
		{"show $ZEO -all -mentions ZODB.blob", 0, `{"oid":"$OID"`},
		{"export $ZEO -oid $OID -before $DELETED -o folder.zexp", 0, ""},
		{"undelete $ZEO -oid $OID -before $DELETED -yes", 0, ""},
		{"usage $ZEO", 0, "PersistentMapping"},
		{"copy $ZEO copy.fs -blob-dir copy", 0, "4 transactions"},
		{"copy $ZEO copy.fs -blob-dir copy", 0, "up to date"},
		{"backup init archive", 0, ""},
		{"copy $ZEO archive", 0, ""},
		{"backup verify -full archive", 0, ""},
		{"restore archive restored.fs -blob-dir restored", 0, ""},
		{"copy archive $EMPTY", 0, "4 transactions"},
		{"copy $ZEO $EMPTY", 0, "up to date"},
		{"fs check copy.fs", 0, ""},
		{"fs dump copy.fs", 0, "PersistentMapping"},
		{"fs recover copy.fs recovered.fs", 0, ""},
	}
}

func python2AdminCommands() []python2Command {
	return []python2Command{
		{"status $ADMIN", 0, "optimal"},
		{"details $ADMIN", 0, "left"},
		{"clients $ADMIN", 0, ""},
		{"conflicts $ADMIN", 0, "commits"},
		{"usage $ADMIN", 0, "PersistentMapping"},
		{"reload $ADMIN", 0, ""},
		{"demote $ADMIN right", 0, ""},
		{"promote $ADMIN right", 0, "in sync"},
		{"disable $ADMIN right", 0, ""},
		{"rewind $ADMIN -to $CREATED -yes", 0, "rewound"},
		{"recover $ADMIN right", 0, ""},
		{"pack $ADMIN -days 0", 0, ""},
		{"verify $ADMIN", 0, ""},
		{"init -config new.conf -from $RUNZEO -admin $FREE second", 0, ""},
		{"check -config new.conf", 0, ""},
	}
}

// python2Site is a server with a Python 2 database, in which a folder was deleted.
type python2Site struct {
	dir, program, python string
	values               map[string]string // of the variables in commands
}

func newPython2Site(ctx context.Context, t *testing.T, address string) *python2Site {
	s := &python2Site{dir: t.TempDir(), program: build(ctx, t), python: oldPython(t, "zeo52")}
	ids := strings.Fields(must(t, s.dir, s.python, "-c", deleteFolder, address))
	s.values = map[string]string{"ZEO": address, "OID": ids[0], "CREATED": ids[1], "DELETED": ids[2]}
	return s
}

func (s *python2Site) run(t *testing.T, commands ...python2Command) {
	t.Helper()
	expand := func(text string) string { return os.Expand(text, func(name string) string { return s.values[name] }) }
	for _, c := range commands {
		out, errs, status := output(t, s.dir, s.program, strings.Fields(expand(c.line))...)
		if status != c.status || !strings.Contains(out+errs, expand(c.text)) {
			t.Errorf("%s: status %d, want %d and %q:\n%s%s", c.line, status, c.status, c.text, out, errs)
		}
	}
}

// runAsClient runs all commands that connect to the ZEO address. files are those of the site and of the empty server.
func (s *python2Site) runAsClient(ctx context.Context, t *testing.T, empty string, files ...string) {
	s.values["EMPTY"] = empty
	s.run(t, python2ClientCommands()...)
	must(t, s.dir, s.python, append([]string{"-c", compareFiles, "copy.fs", "restored.fs", "recovered.fs"}, files...)...)
	for _, flags := range [][]string{nil, {"-cache-size", "1MB"}} {
		_, s.values["PROXY"] = startFailoverProxy(ctx, t, s.program, []string{s.values["ZEO"]}, flags...)
		s.run(t, python2Command{"log $PROXY", 0, "delete café"}, python2Command{"show $PROXY -all", 0, `{"oid":"$OID"`})
	}
	s.run(t, python2Command{"bench $ZEO -objects 5 -time 10ms -rounds 1 -clients 1", 0, "commit"})
}

func startPython2Runzeo(ctx context.Context, t *testing.T) *runzeo {
	s := newRunzeo(t, t.TempDir())
	s.process = start(t, exec.CommandContext(ctx, oldPython(t, "zeo52"), "-m", "ZEO.runzeo", "-C", s.conf))
	go io.Copy(io.Discard, s.process.stdout)
	testutil.Must(t, s.process.AwaitListener(ctx, s.address))
	return s
}

func TestCommandsWorkOnAPython2Site(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	t.Run("zeoraid", func(t *testing.T) {
		dir, empty := t.TempDir(), startPython2Runzeo(ctx, t)
		server := serveTwoFiles(ctx, t, dir)
		s := newPython2Site(ctx, t, server.zeo)
		s.runAsClient(ctx, t, empty.address, filepath.Join(dir, "left.fs"), filepath.Join(empty.dir, "Data.fs"))
		s.values["ADMIN"] = "-admin http://" + server.admin
		s.values["RUNZEO"], s.values["FREE"] = empty.conf, freeAddress(t)
		empty.stop(ctx, t)
		within(t, time.Minute, "the proxy's health check is registered", func() bool { return strings.Contains(server.expect(ctx, t, 0, "", "clients", "-json"), `"door"`) })
		s.run(t, python2AdminCommands()...)
		must(t, dir, s.python, "-c", compareFiles, "left.fs", "right.fs")
	})
	t.Run("runzeo", func(t *testing.T) {
		dir, server, python3 := t.TempDir(), startPython2Runzeo(ctx, t), newRunzeo(t, t.TempDir())
		s := newPython2Site(ctx, t, server.address)
		s.runAsClient(ctx, t, serveTwoFiles(ctx, t, dir).zeo, filepath.Join(dir, "left.fs"), filepath.Join(server.dir, "Data.fs"))
		python3.start(ctx, t)
		s.run(t, python2Command{"copy $ZEO " + python3.address, 3, "cannot hold a Python 2 database"})
	})
	t.Run("a follower of an empty server that admits Python 3", func(t *testing.T) {
		dir := t.TempDir()
		server, replica := serveTwoFiles(ctx, t, t.TempDir(), "allow-python2-data on\n"), serveTwoFiles(ctx, t, dir)
		follower := start(t, exec.CommandContext(ctx, server.program, "copy", "-follow", server.zeo, replica.zeo))
		_, err := bufio.NewReader(follower.stdout).ReadString('\n')
		testutil.Must(t, err)
		s := newPython2Site(ctx, t, server.zeo)
		within(t, time.Minute, "the deletion is copied", func() bool { return strings.Contains(must(t, dir, s.program, "log", replica.zeo), "delete") })
		must(t, dir, s.python, "-c", compareFiles, "left.fs")
	})
	t.Run("no command is missing", func(t *testing.T) {
		known := strings.Fields("serve proxy bench" + // run above
			" add certificate disconnect switchover forget version completion man") // these use no record and no ZEO client
		for _, c := range slices.Concat(python2ClientCommands(), python2AdminCommands()) {
			known = append(known, strings.Fields(c.line)[0])
		}
		var listed []string
		for _, m := range regexp.MustCompile(`(?m)^  ([a-z]+) +\S`).FindAllStringSubmatch(must(t, t.TempDir(), build(ctx, t), "help"), -1) {
			listed = append(listed, m[1])
		}
		slices.Sort(known)
		slices.Sort(listed)
		if known = slices.Compact(known); !slices.Equal(known, listed) {
			t.Errorf("the tables cover %v, but the commands are %v", known, listed)
		}
	})
}
