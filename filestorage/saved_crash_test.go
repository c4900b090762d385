//go:build long && linux

package filestorage_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// removals removes data from the log in each way, and writes copies with the offline tools. After the mark
// "keep TEXT", some file must have that text. At the mark "durable NAME", the disk must have that file.
func (w *crashWork) removals() {
	t, ctx := w.t, w.t.Context()
	s := w.open()
	w.mark("durable", crashData)
	first := put(t, s, 1, "retained")
	last := put(t, s, 2, "rolled-back")
	w.mark("keep", "rolled-back")
	w.must(s.TruncateAfter(ctx, first, last))
	w.mark("durable", crashData)

	tid := put(t, s, 3, "outvoted")
	w.mark("keep", "outvoted")
	kept, err := s.MendRecord(ctx, 3, tid, []byte("outvoted"), []byte("majority"))
	w.must(err)
	w.mark("durable", filepath.Base(kept))

	put(t, s, 4, "last round")
	w.must(s.Close())
	w.must(os.Remove(w.path + ".index"))
	w.must(os.Remove(w.path + ".sums"))
	w.overwrite(w.path, "last round", "maybe-torn")
	w.mark("keep", "maybe-torn")
	s = w.open()
	w.mark("durable", filepath.Base(s.Repaired().Kept))
	w.must(s.Close())

	opts := filestorage.InspectOptions{Opaque: true}
	_, err = filestorage.Recover(ctx, w.path, w.path+".recovered", opts)
	w.must(err)
	w.mark("durable", crashData+".recovered")
	_, err = filestorage.Rechecksum(ctx, w.path, w.path+".rechecksummed", opts)
	w.must(err)
	w.mark("durable", crashData+".rechecksummed")
}

// traceRemovals returns the trace of removals. The child processes run the calling test again, in which it returns nil.
func traceRemovals(t *testing.T) (ops []fsOp) {
	argv := []string{os.Args[0], "-test.run=^" + t.Name() + "$"}
	var err error
	switch os.Getenv(envRole) {
	case "work":
		marks, err := os.OpenFile(marksPath, os.O_WRONLY, 0)
		succeed(t, err)
		(&crashWork{t: t, path: filepath.Join(os.Getenv(envDir), crashData), marks: marks}).removals()
	case "trace":
		succeed(t, os.Setenv(envRole, "work"))
		traced, err := traceProcess(os.Getenv(envDir), argv, append(os.Environ(), "GODEBUG=asyncpreemptoff=1"))
		succeed(t, err, saveRecord(os.Getenv(envRecord), traced))
	default:
		file := filepath.Join(t.TempDir(), "record")
		cmd := exec.CommandContext(t.Context(), argv[0], argv[1])
		cmd.Env = append(os.Environ(), envRole+"=trace", envDir+"="+testutil.MemoryDir(t), envRecord+"="+file)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		ops, err = loadRecord(file)
	}
	succeed(t, err)
	return ops
}

// The worst power failure keeps every change of the log, and of the other files only what was synced.
func TestRemovedDataAndOfflineCopiesSurviveAPowerFailure(t *testing.T) {
	t.Parallel()
	ops := traceRemovals(t)
	p := newPowerFS(ops)
	var texts []string
	for i, op := range ops {
		p.apply(i)
		now := p.completeImage()
		disk := p.image(func(int) bool { return false }, func(f *powerFile) []byte { return f.durable })
		switch word, name, _ := strings.Cut(string(op.Data), " "); {
		case op.Kind != "mark":
		case word == "keep":
			texts = append(texts, name)
		case len(disk[name]) == 0 || !bytes.Equal(disk[name], now[name]):
			t.Errorf("operation %d: the disk has %d of the %d bytes of %s", i, len(disk[name]), len(now[name]), name)
		}
		disk[crashData] = now[crashData]
		for _, text := range texts {
			found := false
			for _, content := range disk {
				found = found || bytes.Contains(content, []byte(text))
			}
			if !found {
				t.Fatalf("after operation %d (%v), no file has %q", i, op, text)
			}
		}
	}
}
