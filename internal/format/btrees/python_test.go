//go:build interop

package btrees_test

import (
	"bufio"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestMergesMatchPython compares random merges of all classes with Python's BTrees: with
// the C code, and with the pure-Python classes and a strict comparison for other values. It also
// checks that no change is lost, by the server or by a client that is asked to merge.
// RAIDSTORAGE_MERGES sets their number.
func TestMergesMatchPython(t *testing.T) {
	t.Parallel()
	python := testutil.Python(t)
	count, first := seeded.Histories(t, "RAIDSTORAGE_MERGES", 5000)
	cmd := exec.CommandContext(t.Context(), python, "testdata/merge.py", strconv.FormatUint(first, 10), strconv.FormatUint(count, 10))
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	outcomes, wrong := "", 0
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 1<<24)
	for lines.Scan() {
		switch line := lines.Text(); line[0] {
		case '!':
			if wrong++; wrong <= 10 {
				t.Error(line)
			}
		case '=':
			outcomes = line
		default:
			if _, err := fmt.Fprintln(in, answer(t, strings.Fields(line))); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d differences; %s", wrong, outcomes)
	if !strings.Contains(outcomes, " client_would_lose:") || !strings.Contains(outcomes, " client_merged:") {
		t.Errorf("the cases prove little about clients: %q", outcomes)
	}
	for _, judge := range []string{" ", " pure_", " exact_"} {
		if !strings.Contains(outcomes, judge+"merged:") || !strings.Contains(outcomes, judge+"conflict:") {
			t.Errorf("the cases prove little: %q", outcomes)
		}
	}
}

// answer merges three records given in hex.
func answer(t *testing.T, fields []string) string {
	t.Helper()
	var records [3][]byte
	for i, field := range fields {
		var err error
		if records[i], err = hex.DecodeString(field); err != nil {
			t.Fatal(err)
		}
	}
	merged, err := btrees.Merge(records[0], records[1], records[2])
	final := ""
	if btrees.IsFinal(err) {
		final = "final-"
	}
	if conflict, ok := errors.AsType[btrees.Conflict](err); ok {
		return fmt.Sprintf("%sconflict %d", final, int(conflict))
	}
	if err != nil {
		return fmt.Sprintf("%srefused %v", final, err)
	}
	return fmt.Sprintf("ok %x", merged)
}
