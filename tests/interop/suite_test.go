//go:build interop

package interop_test

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// suite is one run of ZODB's and ZEO's tests.
type suite struct {
	name     string
	python   string // the variable that names the interpreter
	kind     kind
	msgpack  bool
	match    string // regular expressions for the cases to run and to leave out
	leaveOut string
	level    int // 1 for the ordinary cases; higher levels add slow ones
	seconds  int // timeout of each case; 0 for 60
	least    int // minimum number of cases, because an empty run proves nothing
	shards   int // concurrent processes; many cases only wait

	serverMerges bool // the server resolves conflicts, not the clients
	standby      bool // clients connect to a gateway in front of the server
	proxied      bool // clients connect to a caching proxy
	readAhead    bool // the client is zeoraid.client
}

const (
	// slowCases take 5 to 10 seconds each, whatever the server does.
	slowCases = `checkConcurrent|client_has_newer_data|checkCheckForOutOfDateServer|zeo_blob_cache`
	// busyCases are CPU-bound in Python with any server, and take ten times as long on a busy
	// machine.
	busyCases = `invalidations_while_connecting|zeo_blob_cache`
	// storageCases are ZODB's generic tests for a storage with blobs.
	storageCases = `^testZEO\.BlobAdapted|^MoreStorage|testblob|blob_`
)

// TestZODBSuites runs the storage tests of ZODB and ZEO through ZEO's ClientStorage: all except
// repetitions on a mirror, and a selection for the other storages and the other encoding. Every
// case must pass unless it is listed in differences.
func TestZODBSuites(t *testing.T) {
	t.Parallel()
	for _, s := range []suite{
		{name: "mirror", kind: inMirror, leaveOut: `BlobWritable.*\.test|SSLTests\.test|^RaceTests|` + busyCases,
			level: 1, least: 300, shards: 5},
		{name: "mirror, msgpack", kind: inMirror, msgpack: true, match: storageCases + `|testConnection\.FileStorage|^testZEO\.ClientConflict`,
			leaveOut: slowCases, level: 1, least: 150, shards: 2},
		{name: "mirror, races", kind: inMirror, match: `^RaceTests\.`, level: 10, seconds: 200,
			least: 3, shards: 2},
		{name: "file", kind: inFile, match: storageCases + `|testConnection\.FileStorageReconn`, leaveOut: slowCases,
			level: 1, least: 130, shards: 2},
		{name: "file, msgpack", kind: inFile, msgpack: true, match: storageCases, leaveOut: slowCases,
			level: 1, least: 120, shards: 2},
		{name: "memory", kind: inMemory, match: `^testZEO\.MappingStorage|^MoreStorage|Mapping`, leaveOut: slowCases,
			level: 1, least: 70, shards: 2},
		{name: "memory, msgpack", kind: inMemory, msgpack: true, match: `^testZEO\.MappingStorage|^MoreStorage`,
			leaveOut: slowCases, level: 1, least: 50, shards: 2},
	} {
		s.python = "RAIDSTORAGE_PYTHON"
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			s.run(t)
		})
	}
}

// TestZEOsBusyCases is not parallel. Alongside the other suites, a timeout would show that the
// machine is busy, not that the server hangs.
func TestZEOsBusyCases(t *testing.T) {
	suite{name: "mirror", python: "RAIDSTORAGE_PYTHON", kind: inMirror, match: busyCases, level: 1, least: 2, shards: 1}.run(t)
}

// TestZEO5Client runs the tests of ZEO 5.4 with its client.
func TestZEO5Client(t *testing.T) {
	t.Parallel()
	for _, s := range []suite{
		{name: "mirror", kind: inMirror, match: storageCases + `|testConnection\.FileStorageReconn|^testZEO\.[a-z]`,
			leaveOut: slowCases, level: 1, least: 140, shards: 3},
		{name: "file, msgpack", kind: inFile, msgpack: true, match: storageCases, leaveOut: slowCases,
			level: 1, least: 120, shards: 2},
		{name: "memory", kind: inMemory, match: `^testZEO\.MappingStorage|^MoreStorage`, leaveOut: slowCases,
			level: 1, least: 50, shards: 2},
	} {
		s.python = "RAIDSTORAGE_PYTHON5"
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			s.run(t)
		})
	}
}

// TestConflictSuitesWithoutClientResolution runs the conflict and undo tests of ZODB, ZEO and BTrees with
// client-side conflict resolution disabled. It leaves out ZODB.tests.testconflictresolution, which
// calls Python's storages in its own process.
func TestConflictSuitesWithoutClientResolution(t *testing.T) {
	t.Parallel()
	const (
		resolving = `ConflictResolution|Resolve|Unresolvable`
		undo      = `BlobAdapted.*[uU]ndo|BlobUndoTests`
	)
	for _, s := range []suite{
		{name: "mirror", kind: inMirror, match: `^BTrees\.|` + resolving + `|` + undo, least: 800, shards: 3},
		{name: "file, msgpack", kind: inFile, msgpack: true, match: resolving + `|` + undo, least: 30, shards: 1},
		{name: "mirror, ZEO 5", python: "RAIDSTORAGE_PYTHON5", kind: inMirror, match: `^BTrees\.tests\.testConflict|` + resolving, least: 10, shards: 1},
	} {
		s.python = cmp.Or(s.python, "RAIDSTORAGE_PYTHON")
		s.level, s.serverMerges = 1, true
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			s.run(t)
		})
	}
}

// outcome is one line from suite.py.
type outcome struct {
	Name    string  `json:"name"`
	Result  string  `json:"result"` // ok, fail, error, skip
	Seconds float64 `json:"seconds"`
	Text    string  `json:"text"`

	ReadAhead int `json:"read_ahead"` // objects that the case took from read-ahead
}

func (s suite) run(t *testing.T) {
	interpreter(t, s.python)
	ctx, cancel := context.WithTimeout(t.Context(), 12*time.Minute)
	defer cancel()
	outcomes := make(chan outcome)
	ended := make(chan error)
	c := startSuiteController(t, s)
	for shard := range s.shards {
		go func() { ended <- s.shard(ctx, t, c.port(), shard, outcomes) }()
	}
	seen, readAhead := make(map[string]int), 0
	for running := s.shards; running > 0; {
		select {
		case o := <-outcomes:
			seen[o.Result]++
			readAhead += o.ReadAhead
			s.judge(t, o)
		case err := <-ended:
			running--
			if err != nil {
				t.Error(err)
			}
		}
	}
	if n := seen["ok"]; n < s.least {
		t.Errorf("%d cases passed, there should be %d at least: %v", n, s.least, seen)
	}
	if s.readAhead && readAhead == 0 {
		t.Error("no case used read-ahead")
	}
	t.Logf("%s, %s: %v, %d objects from read-ahead", s.python, s.name, seen, readAhead)
}

// judge compares an outcome with what is expected of the case.
func (s suite) judge(t *testing.T, o outcome) {
	if o.Result == "elsewhere" {
		return
	}
	for _, d := range differences() {
		if !d.applies(s, o.Name) {
			continue
		}
		if o.Result == "ok" {
			t.Errorf("%s passes, though it is listed as different: %s", o.Name, d.reason)
		}
		return
	}
	if o.Result != "ok" {
		// The name comes last, because only the end of a long log may be kept.
		t.Errorf("%s\n%s: %s after %.1f s", o.Text, o.Name, o.Result, o.Seconds)
	}
}

// shard runs one part of the cases in a separate process.
func (s suite) shard(ctx context.Context, t *testing.T, port, shard int, outcomes chan<- outcome) error {
	script, err := filepath.Abs(filepath.Join("testdata", "suite.py"))
	if err != nil {
		return err
	}
	cmd := command(ctx, os.Getenv(s.python), script,
		"--control", strconv.Itoa(port), "--match", s.match, "--leave-out", s.leaveOut,
		"--level", strconv.Itoa(s.level), "--shard", fmt.Sprintf("%d/%d", shard, s.shards),
		"--seconds", strconv.Itoa(cmp.Or(s.seconds, 60)))
	if s.serverMerges {
		cmd.Args = append(cmd.Args, "--server-merges")
	}
	var stderr strings.Builder
	cmd.Dir, cmd.Stderr = t.TempDir(), &stderr
	cmd.Env = withPythonClient(t)
	if s.readAhead {
		cmd.Args = append(cmd.Args, "--read-ahead")
	}
	if s.msgpack {
		cmd.Env = append(cmd.Env, "ZEO_MSGPACK=1")
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 1<<24)
	for lines.Scan() {
		var o outcome
		if err := json.Unmarshal(lines.Bytes(), &o); err != nil {
			return fmt.Errorf("%q: %w", lines.Text(), err)
		}
		outcomes <- o
	}
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, stderr.String())
	}
	return nil
}
