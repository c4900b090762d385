//go:build compare && unix

package zodb_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// TestCompareDecoding decodes the records of each file that the pattern RAIDSTORAGE_PLONE_FILE matches, in
// turns with Python's C unpickler. tests/interop/testdata/plone_objects.py makes such files. The records are
// in memory, and the rates are per second of processor time, which includes the garbage collector's.
func TestCompareDecoding(t *testing.T) {
	paths, _ := filepath.Glob(os.Getenv("RAIDSTORAGE_PLONE_FILE"))
	if len(paths) == 0 {
		t.Fatal("RAIDSTORAGE_PLONE_FILE matches no file")
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) { compareDecoding(t, path) })
	}
}

func compareDecoding(t *testing.T, path string) {
	const rounds = 7
	records := readRecords(t, path)
	timed := func(decode func([]byte) (*zodb.Object, error)) func() float64 {
		return func() float64 {
			start := processorSeconds(t)
			for _, record := range records {
				_, err := decode(record)
				testutil.Must(t, err)
			}
			return processorSeconds(t) - start
		}
	}
	unpickle := startUnpickler(t, path, len(records))
	var d zodb.Decoder
	var line []byte
	readers := []struct {
		name    string
		run     func() float64
		seconds []float64
	}{
		{name: "ZODB's unpickler", run: func() float64 { return unpickle("zodb") }},
		{name: "tuned unpickler", run: func() float64 { return unpickle("tuned") }},
		{name: "Decoder", run: timed(d.Decode)},
		{name: "Decode", run: timed(func(record []byte) (*zodb.Object, error) { return zodb.Decode(record, zodb.Limits{}) })},
		{name: "Decoder and JSON", run: timed(func(record []byte) (*zodb.Object, error) {
			o, err := d.Decode(record)
			if err == nil {
				line, err = zodb.AppendJSON(line[:0], o)
			}
			return o, err
		})},
	}
	for range rounds {
		for i, r := range readers {
			readers[i].seconds = append(r.seconds, r.run())
		}
	}
	t.Logf("%d records, medians of %d rounds", len(records), rounds)
	for _, r := range readers {
		slices.Sort(r.seconds)
		median := r.seconds[rounds/2]
		t.Logf("%-16s %8.0f records/s  %.2f", r.name, float64(len(records))/median, readers[0].seconds[rounds/2]/median)
	}
}

func processorSeconds(t *testing.T) float64 {
	var usage syscall.Rusage
	testutil.Must(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e9
}

func readRecords(t *testing.T, path string) (records [][]byte) {
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: true})
	testutil.Must(t, err)
	defer s.Close()
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		testutil.Must(t, err)
		for r, err := range txn.Records {
			testutil.Must(t, err)
			if r.Data != nil {
				records = append(records, bytes.Clone(r.Data))
			}
		}
	}
	return records
}

// startUnpickler returns a function that runs one round in Python.
func startUnpickler(t *testing.T, path string, records int) func(kind string) float64 {
	cmd := exec.CommandContext(t.Context(), testutil.Python(t), "testdata/speed.py", path)
	cmd.Stderr = t.Output()
	in, err := cmd.StdinPipe()
	testutil.Must(t, err)
	out, err := cmd.StdoutPipe()
	testutil.Must(t, err)
	testutil.Must(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	return func(kind string) (seconds float64) {
		fmt.Fprintln(in, kind)
		var n int
		if _, err := fmt.Fscan(out, &n, &seconds); err != nil || n != records {
			t.Fatalf("Python has read %d of %d records: %v", n, records, err)
		}
		return seconds
	}
}
