//go:build interop

package zeowire_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// TestZEOReadsWhatWeWrite has ZEO's decoders read our encoding of every golden message. The
// interpreter is the one that RAIDSTORAGE_PYTHON names or .ci/run installs. It needs ZEO, msgpack
// and ZopeUndo.
func TestZEOReadsWhatWeWrite(t *testing.T) {
	t.Parallel()
	python := testutil.Python(t)
	all := goldens(t)
	var in strings.Builder
	for _, g := range all {
		m, err := (&zeowire.Decoder{Encoding: g.encoding}).Message(g.body)
		if err != nil {
			t.Fatal(err)
		}
		w := zeowire.Writer{Encoding: g.encoding}
		if err := w.Message(m); err != nil {
			t.Fatal(err)
		}
		role := "client"
		if !m.IsReply() {
			role = "server"
		}
		fmt.Fprintf(&in, "%c %s %x\n", g.encoding, role, w.Bytes()[4:])
	}
	cmd := exec.Command(python, filepath.Join("testdata", "make.py"), "decode")
	cmd.Stdin, cmd.Stderr = strings.NewReader(in.String()), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSuffix(string(out), "\n"), "\n")
	if len(lines) != len(all) {
		t.Fatalf("%d lines for %d messages", len(lines), len(all))
	}
	for i, g := range all {
		if !strings.HasPrefix(g.text, "sha256:") && lines[i] != g.text {
			t.Errorf("%s, %v: ZEO reads\n%.300s, want\n%.300s", g.name, g.encoding, lines[i], g.text)
		}
	}
}
