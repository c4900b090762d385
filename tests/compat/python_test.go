//go:build interop

package compat

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestPythonAPI checks the API of the wheel: the client and the ways to select it, the options of the
// buildout recipe, the flags and functions of zeoraid-undelete, the entry points and the extras.
func TestPythonAPI(t *testing.T) {
	t.Parallel()
	_, address := serveZEO(t, zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": newMirror(t)}})
	cmd, stderr := python(t, "api", address)
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, stderr)
	}
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")

	files, err := filepath.Glob(root + "/packaging/*.go")
	testutil.Must(t, err)
	for _, file := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		source, err := os.ReadFile(file)
		testutil.Must(t, err)
		for _, m := range regexp.MustCompile(`(?m)(\[[\w.]+\])\n((?:[\w-]+ = zeoraid\S+\n)+)|^(?:Provides-Extra|Requires-Python): .*`).FindAllStringSubmatch(string(source), -1) {
			if m[1] == "" {
				lines = append(lines, "wheel: "+m[0])
			} else {
				lines = append(lines, prefixed("wheel: "+m[1]+" ", strings.Split(strings.TrimSpace(m[2]), "\n"))...)
			}
		}
	}
	keep(t, "python", lines)
}

// TestReadAheadProtocol has the Python client load an object on a side channel. The listing holds the
// extensions of the ZEO protocol that each side sent, and the script checks what the client made of them.
func TestReadAheadProtocol(t *testing.T) {
	t.Parallel()
	wire, names, mirror := &wiretap{}, symbols{}, newMirror(t)
	root, child := storagetest.Pickled("root", 1), storagetest.Pickled("child")
	names[fmt.Sprintf("%x", root)], names[fmt.Sprintf("%x", child)] = "<root data>", "<child data>"
	first := names.tid("FIRST", storagetest.Commit(t, mirror, map[raidstorage.OID]string{0: root, 1: child, 2: child}))
	names.tid("FIRST+1", first+1)
	names.tid("SECOND", storagetest.Commit(t, mirror, map[raidstorage.OID]string{2: child}))
	last := names.tid("LAST", storagetest.Commit(t, mirror, map[raidstorage.OID]string{3: child}))
	names.tid("LAST+1", last+1)
	_, address := serveZEO(t, zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": mirror}})
	cmd, stderr := python(t, "loads", wire.listen(t, address))
	stdin, err := cmd.StdinPipe()
	testutil.Must(t, err)
	stdout, err := cmd.StdoutPipe()
	testutil.Must(t, err)
	testutil.Must(t, cmd.Start())
	defer func() {
		stdin.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("%v\n%s", err, stderr)
		}
	}()
	_, err = io.ReadFull(stdout, make([]byte, 1)) // the loads are done
	testutil.Must(t, err)
	wire.awaitZEO(t, "alive", "None")
	keep(t, "read-ahead-wire", readAheadListing(t, wire, names))
}

func readAheadListing(t *testing.T, wire *wiretap, names symbols) (lines []string) {
	t.Helper()
	_, messages := wire.zeoMessages(t)
	for i, m := range messages {
		if offer, ok := m.value.Get("raidstorage.read_ahead"); ok {
			messages[i].method, messages[i].value = m.method+", raidstorage.read_ahead", offer
			items, _ := offer.Items()
			token, _ := items[len(items)-1].Bytes()
			names[fmt.Sprintf("%x", token)] = "<token>"
		}
	}
	for _, m := range messages {
		if regexp.MustCompile(`read_ahead$|^(attach_loads|load_ahead|set_held|alive)$`).MatchString(m.method) {
			side := map[bool]string{true: "client", false: "server"}[m.fromClient]
			line := fmt.Sprintf("%s: %s %s: %s", side, m.kind, m.method, names.lines(m.value)[0])
			lines = append(lines, regexp.MustCompile(`(call load_ahead: .*), \d+, (x'\w*'), \d+\)`).ReplaceAllString(line, "$1, STREAM, $2, MAX_BYTES)"))
		}
	}
	return lines
}

// python returns the command that runs testdata/wheel_api.py with the wheel's package, and its standard error.
func python(t *testing.T, args ...string) (*exec.Cmd, *bytes.Buffer) {
	t.Helper()
	return wheelScript(t, testutil.Python(t), "wheel_api.py", args...)
}

// wheelScript is like [python], for any interpreter and any script in testdata.
func wheelScript(t *testing.T, interpreter, name string, args ...string) (*exec.Cmd, *bytes.Buffer) {
	t.Helper()
	// The files are copied, so that go test notices their changes and Python writes no cache next to them.
	dir := t.TempDir()
	testutil.Must(t, os.CopyFS(dir, os.DirFS(root+"/python")))
	script, err := os.ReadFile(filepath.Join("testdata", name))
	testutil.Must(t, err)
	testutil.Must(t, os.WriteFile(filepath.Join(dir, name), script, 0o600))
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), interpreter, append([]string{name}, args...)...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	return cmd, &stderr
}
