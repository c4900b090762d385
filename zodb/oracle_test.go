//go:build interop

package zodb_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"math"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

func setting(t *testing.T, name string) string {
	value := os.Getenv(name)
	if value == "" {
		t.Fatalf("%s is not set; see .ci/run", name)
	}
	return value
}

// python is an interpreter with ZODB.
type python struct {
	path string
	two  bool
}

func python3(t *testing.T) python { return python{path: setting(t, "RAIDSTORAGE_TOOLS")} }

func python2(t *testing.T, environment string) python {
	return python{filepath.Join(setting(t, "RAIDSTORAGE_OLD"), environment, "bin", "python"), true}
}

// run returns the fields of each line that a script prints.
func (p python) run(t *testing.T, input []byte, args ...string) (rows [][]string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), p.path, args...)
	cmd.Dir, cmd.Stdin, cmd.Stderr = "testdata", bytes.NewReader(input), t.Output()
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "PYTHONHASHSEED=0")
	out, err := cmd.Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("%v printed %d bytes: %v", cmd, len(out), err)
	}
	for line := range strings.Lines(string(out)) {
		rows = append(rows, strings.Split(strings.TrimSpace(line), "\t"))
	}
	return rows
}

// describe returns the text that testdata/oracle.py has for the same value.
func (p python) describe(value any) string { return p.describePart(value, map[any]int{}) }

func (p python) describePart(value any, seen map[any]int) string {
	switch v := value.(type) {
	case nil:
		return "none"
	case bool, int64, *big.Int:
		return fmt.Sprint(v)
	case float64:
		if math.IsNaN(v) {
			return "nan"
		}
		return fmt.Sprintf("f%016x", math.Float64bits(v))
	case string:
		return fmt.Sprintf("u%x", v)
	case zodb.Bytes:
		return fmt.Sprintf("b%x", v)
	case zodb.Str:
		return fmt.Sprintf("s%x", v)
	case zodb.Class:
		return v.Module + ":" + v.Name
	case zodb.Ref:
		return fmt.Sprintf("<%016x %s %t %s>", uint64(v.OID), p.describe(v.Class), v.Weak, v.Database)
	case []zodb.Pair:
		var pairs zodb.Tuple
		for _, pair := range v {
			pairs = append(pairs, zodb.Tuple{pair.Key, pair.Value})
		}
		return p.describePart(pairs, seen)
	case zodb.Tuple:
		var items []string
		for _, item := range v {
			items = append(items, p.describePart(item, seen))
		}
		return "(" + strings.Join(items, " ") + ")"
	case *zodb.Instance:
		if class, _ := v.Callable.(zodb.Class); class.Name == "set" || class.Name == "frozenset" {
			var members []string
			for _, member := range v.Args[0].(*zodb.List).Items {
				members = append(members, p.describe(member))
			}
			slices.Sort(members)
			return class.Name + "(" + strings.Join(members, " ") + ")"
		}
	}
	if n, ok := seen[value]; ok {
		return "#" + strconv.Itoa(n)
	}
	seen[value] = len(seen)
	switch v := value.(type) {
	case *zodb.List:
		return "list" + p.describePart(zodb.Tuple(v.Items), seen)
	case *zodb.Dict:
		if p.two { // its dicts have no order
			slices.SortFunc(v.Pairs, func(a, b zodb.Pair) int { return strings.Compare(p.describe(a.Key), p.describe(b.Key)) })
		}
		return "dict" + p.describePart(v.Pairs, seen)
	}
	v := value.(*zodb.Instance)
	return "call" + p.describePart(zodb.Tuple{v.Callable, v.New, v.Args, v.State, zodb.Tuple(v.Items), v.Pairs}, seen)
}

func decodeHex(t *testing.T, d *zodb.Decoder, digits string) *zodb.Object {
	record, err := hex.DecodeString(digits)
	testutil.Must(t, err)
	o, err := d.Decode(record)
	if err != nil {
		t.Fatalf("%.500q: %v", record, err)
	}
	return o
}

// checkRecords runs a script that prints records and their descriptions, and returns its output.
func (p python) checkRecords(t *testing.T, args ...string) [][]string {
	rows := p.run(t, nil, args...)
	var d zodb.Decoder
	for i, row := range rows {
		o := decodeHex(t, &d, row[0])
		if got, want := p.describe(zodb.Tuple{o.Class, o.Args, o.State}), row[1]; got != want {
			for len(got) > 80 && strings.HasPrefix(want, got[:80]) {
				got, want = got[40:], want[40:]
			}
			t.Fatalf("record %d of %v:\n got %.200s\nwant %.200s", i, args, got, want)
		}
		out, err := o.MarshalJSON()
		testutil.Must(t, err)
		checkPrintable(t, out)
	}
	t.Logf("%s %s: %d records", args[0], args[1], len(rows))
	return rows
}

func checkJSON(t *testing.T, rows [][]string) {
	var input []byte
	var d zodb.Decoder
	for _, row := range rows {
		out, err := decodeHex(t, &d, row[0]).MarshalJSON()
		testutil.Must(t, err)
		input = fmt.Appendf(input, "%s\t%s\n", row[0], out)
	}
	if n := python3(t).run(t, input, "codec.py")[0][0]; n != strconv.Itoa(len(rows)) {
		t.Errorf("the codec has compared %s of %d records", n, len(rows))
	}
}

func TestGeneratedValuesDecodeAsInPython(t *testing.T) {
	for name, p := range map[string]python{"Python 3": python3(t), "Python 2": python2(t, "zeo52"), "ZODB 3": python2(t, "zodb310")} {
		t.Run(name, func(t *testing.T) {
			p.checkRecords(t, "values.py", "pickles", "300")
			p.checkRecords(t, "values.py", "database", filepath.Join(t.TempDir(), "Data.fs"))
		})
	}
}

func TestJSONHasTheMarkersOfTheCodec(t *testing.T) {
	checkJSON(t, python3(t).checkRecords(t, "values.py", "codec", filepath.Join(t.TempDir(), "Data.fs")))
}

// The file is the site of python/tests/undelete, after those tests have worked on it.
func TestPloneSiteReadsAsInPython(t *testing.T) {
	path := setting(t, "RAIDSTORAGE_PLONE_FILE")
	t.Run("records", func(t *testing.T) {
		rows := python3(t).checkRecords(t, "oracle.py", path)
		if len(rows) < 5000 {
			t.Errorf("%d records are too few for a Plone site", len(rows))
		}
		t.Run("codec", func(t *testing.T) { checkJSON(t, rows) })
	})
	t.Run("guide", func(t *testing.T) {
		step := manual.Find(t, "guide/library.md", "go run ./examples/page")
		cmd := exec.CommandContext(t.Context(), "sh", "-c", strings.Replace(step.Text, "var/Data.fs", `"$0"`, 1), path)
		cmd.Dir, cmd.Stderr = "..", t.Output()
		out, err := cmd.Output()
		testutil.Must(t, err)
		step.Check(string(out))
	})
}

func TestTreesOfEveryFamilyAgreeWithPython(t *testing.T) {
	for name, p := range map[string]python{"Python 3": python3(t), "Python 2": python2(t, "zeo52")} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(testutil.MemoryDir(t), "Data.fs")
			queries := p.run(t, nil, "trees.py", path)
			s, err := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: true})
			testutil.Must(t, err)
			defer s.Close()
			classes := make(map[string]bool)
			testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error {
				for _, query := range queries {
					classes[query[0]] = true
					p.checkQuery(t, tx, query)
				}
				return nil
			}))
			t.Logf("%d queries", len(queries))
			if len(classes) != 22*4 {
				t.Errorf("Python has made %d classes, want 4 for each of 22 families", len(classes))
			}
		})
	}
}

func (p python) checkQuery(t *testing.T, tx *storage.Tx, query []string) {
	class, key, wantLookup, wantRange := query[0], decodeHex(t, new(zodb.Decoder), query[2]).State, query[3], query[4]
	oid, err := strconv.ParseUint(query[1], 16, 64)
	testutil.Must(t, err)
	tree, err := zodb.OpenTree(tx, storage.OID(oid))
	testutil.Must(t, err)
	value, found, err := tree.Get(key)
	if got := p.describe(zodb.Tuple{value, found}); err != nil || got != wantLookup {
		t.Fatalf("%s.Get(%#v) = %s, %v; want %s", class, key, got, err, wantLookup)
	}
	var entries []zodb.Pair
	for entry, err := range tree.From(key) {
		testutil.Must(t, err)
		if entries = append(entries, entry); key != nil && len(entries) == 8 {
			break
		}
	}
	if got := p.describe(entries); got != wantRange {
		t.Fatalf("%s.From(%#v):\n got %s\nwant %s", class, key, got, wantRange)
	}
}
