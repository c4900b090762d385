//go:build long && linux

package filestorage_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	envReplay = "RAIDSTORAGE_CRASH_REPLAY" // a trace saved by a failure; set the workload and seed too
	// statesPerRecord is the number of states after which the workload is traced again.
	statesPerRecord = 500
	maxPasses       = 60
)

// crashTrial is a trace of a workload, and the crash states derived from it.
type crashTrial struct {
	workload string
	seed     uint64
	ops      []fsOp
	logs     [][]loggedTxn
	dir      string // in-memory directory for the crash states
	seen     map[[sha256.Size]byte][]loggedTxn
	states   int
	sample   func() bool // selects the states that play examines; nil selects all
}

// traceWorkload runs a workload in the directory base/work, and returns its operations.
func traceWorkload(t testing.TB, base, workload string, seed uint64) []fsOp {
	t.Helper()
	dir, file := filepath.Join(base, "work"), filepath.Join(base, "record")
	if err := os.Mkdir(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestCrashProcess$", "-test.v")
	cmd.Env = append(os.Environ(), envRole+"=trace", envWorkload+"="+workload, envDir+"="+dir, envRecord+"="+file,
		envSeed+"="+strconv.FormatUint(seed, 10))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("workload %s, seed %d: %v\n%s", workload, seed, err, out)
	}
	ops, err := loadRecord(file)
	if err != nil {
		t.Fatal(err)
	}
	return ops
}

// record runs a workload and returns its trace.
func record(t testing.TB, workload string, seed uint64) *crashTrial {
	t.Helper()
	base := testutil.MemoryDir(t)
	ops := traceWorkload(t, base, workload, seed)
	tr := newTrial(t, workload, seed, ops, filepath.Join(base, "state"))
	p := newPowerFS(ops)
	for i := range ops {
		p.apply(i)
	}
	left, err := imageOf(filepath.Join(base, "work"))
	if err != nil {
		t.Fatal(err)
	}
	if diff := p.completeImage().differs(left); diff != "" {
		t.Fatalf("workload %s, seed %d: the record misses something: %s", workload, seed, diff)
	}
	return tr
}

// newTrial derives the expected logs from a trace.
func newTrial(t testing.TB, workload string, seed uint64, ops []fsOp, dir string) *crashTrial {
	t.Helper()
	tr := &crashTrial{workload: workload, seed: seed, ops: ops, dir: dir, seen: make(map[[sha256.Size]byte][]loggedTxn)}
	p := newPowerFS(ops)
	for i, op := range ops {
		if tr.switches(op) {
			tr.addLog(t, p)
		}
		p.apply(i)
	}
	tr.addLog(t, p)
	return tr
}

// switches reports whether op is the rename that makes a pack take effect.
func (tr *crashTrial) switches(op fsOp) bool { return op.Kind == "rename" && op.To == crashData }

func (tr *crashTrial) addLog(t testing.TB, p *powerFS) {
	t.Helper()
	if err := p.completeImage().place(tr.dir); err != nil {
		t.Fatal(err)
	}
	log, err := tr.store().open()
	if err != nil {
		t.Fatalf("workload %s, seed %d: %v", tr.workload, tr.seed, err)
	}
	tr.logs = append(tr.logs, log)
}

func (tr *crashTrial) store() crashStore {
	load := crashWorkloads()[tr.workload]
	return crashStore{dir: tr.dir, opts: load.options(tr.dir, tr.seed), peers: load.peers()}
}

// play generates the given number of distinct crash states, and returns the first errors. Each pass
// has one state for each prefix of the trace.
func (tr *crashTrial) play(states int) error {
	for pass := range maxPasses {
		p, told := newPowerFS(tr.ops), &acknowledgements{logs: tr.logs, finishing: make(map[string]bool)}
		for i, op := range tr.ops {
			p.apply(i)
			if tr.switches(op) {
				told.epoch++
			}
			if word, name, _ := strings.Cut(string(op.Data), " "); op.Kind == "mark" && word == "ack" {
				told.acked = append(told.acked, name)
			} else if op.Kind == "mark" {
				told.finishing[name] = true
			}
			if tr.sample != nil && !tr.sample() {
				continue
			}
			r := rand.New(rand.NewPCG(tr.seed, uint64(pass)<<32|uint64(i)))
			if err := tr.examine(p.sample(r), told, r.IntN(4) == 0); err != nil {
				return fmt.Errorf("pass %d, after operation %d: %w", pass, i, tr.explain(i, err))
			}
		}
		if tr.states >= states {
			return nil
		}
	}
	return nil
}

// examine checks one crash state.
func (tr *crashTrial) examine(im image, told *acknowledgements, more bool) error {
	sum := im.sum()
	log, known := tr.seen[sum]
	if !known {
		if err := im.place(tr.dir); err != nil {
			return err
		}
		var err error
		if log, err = tr.store().open(); err != nil {
			return err
		}
		if more {
			if err := tr.store().commitAndCheck(); err != nil {
				return err
			}
		}
		tr.seen[sum] = log
		tr.states++
	}
	return told.kept(log)
}

// explain adds the operations before the crash to err.
func (tr *crashTrial) explain(i int, err error) error {
	const published = 60
	var b strings.Builder
	for n := max(0, i-published); n <= i; n++ {
		fmt.Fprintf(&b, "  %d %v\n", n, tr.ops[n])
	}
	return fmt.Errorf("%w\nthe operations before:\n%s", err, b.String())
}

// TestCrashCampaign generates crash states of each workload. After any power failure, the database
// must open, hold every acknowledged transaction, and be intact.
func TestCrashCampaign(t *testing.T) {
	t.Parallel()
	if kept := os.Getenv(envReplay); kept != "" {
		replay(t, kept)
		return
	}
	states, seed := int(seeded.Number(t, filefixture.EnvStates, 60)), seeded.Number(t, envSeed, 1)
	for name, load := range crashWorkloads() {
		if load.own {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var total, records atomic.Int64
			t.Cleanup(func() { t.Logf("%d different states of %d runs, seeds from %d on", total.Load(), records.Load(), seed) })
			const parts = 2 // even and odd seeds run different variants, so each gets half of the states
			for part := range parts {
				t.Run(fmt.Sprint(part), func(t *testing.T) {
					t.Parallel()
					own := 0
					for n := seed + uint64(part); own*parts < states && !t.Failed(); n += parts {
						tr := record(t, name, n)
						tr.sample = sampler(t, 8)
						if err := tr.play(sized(statesPerRecord, states/parts)); err != nil {
							tr.fail(t, err)
						}
						own += tr.states
						total.Add(int64(tr.states))
						records.Add(1)
						_ = os.RemoveAll(filepath.Dir(tr.dir)) // frees the memory early
					}
				})
			}
		})
	}
}

// fail saves the trace of a failed run, because its interleaving cannot be reproduced.
func (tr *crashTrial) fail(t *testing.T, err error) {
	t.Helper()
	kept := filepath.Join(os.TempDir(), fmt.Sprintf("crash-%s-%d.record", tr.workload, tr.seed))
	if saveErr := saveRecord(kept, tr.ops); saveErr != nil {
		err = errors.Join(err, saveErr)
	}
	t.Errorf("workload %s, seed %d: %v\nagain: %s=%s %s=%s %s=%d go test -tags long -run '^TestCrashCampaign$' ./filestorage",
		tr.workload, tr.seed, err, envReplay, kept, envWorkload, tr.workload, envSeed, tr.seed)
}

// replay plays a saved trace.
func replay(t *testing.T, kept string) {
	ops, err := loadRecord(kept)
	if err != nil {
		t.Fatal(err)
	}
	tr := newTrial(t, os.Getenv(envWorkload), seeded.Number(t, envSeed, 0), ops, filepath.Join(testutil.MemoryDir(t), "state"))
	if err := tr.play(statesPerRecord); err != nil {
		t.Error(err)
	}
}

// without returns the trace without the operations that bug selects.
func (tr *crashTrial) without(bug func(i int, op fsOp) bool) []fsOp {
	ops := slices.Clone(tr.ops)
	for i, op := range ops {
		if bug(i, op) {
			ops[i] = fsOp{Kind: "missing"}
		}
	}
	return ops
}

// plantedBug is an omitted fsync or removal. It is simulated by deleting the call from the trace.
type plantedBug struct {
	name, workload string
	missing        func(tr *crashTrial, i int, op fsOp) bool
}

// followed reports whether, after operation i, one that matches what occurs before any that matches
// until.
func (tr *crashTrial) followed(i int, what, until func(fsOp) bool) bool {
	for _, op := range tr.ops[i+1:] {
		if what(op) {
			return true
		}
		if until(op) {
			return false
		}
	}
	return false
}

func isSync(op fsOp) bool   { return op.Kind == "synced" }
func isSwitch(op fsOp) bool { return op.Kind == "rename" && op.To == crashData }

// isStatus reports whether the operation overwrites the status of a transaction.
func isStatus(op fsOp) bool {
	return op.Kind == "write" && op.Path == crashData && len(op.Data) == 1
}

func isAck(op fsOp) bool {
	return op.Kind == "mark" && strings.HasPrefix(string(op.Data), "ack ")
}

// blobLevel returns how many bytes of an oid the directory at path represents.
func blobLevel(path string) int { return strings.Count(path, "/0x") }

func plantedBugs() []plantedBug {
	syncOf := func(accept func(path string) bool) func(*crashTrial, int, fsOp) bool {
		return func(_ *crashTrial, _ int, op fsOp) bool { return isSync(op) && accept(op.Path) }
	}
	return []plantedBug{
		{"the status is overwritten before the data are synced", "commit", func(tr *crashTrial, i int, op fsOp) bool {
			return isSync(op) && tr.followed(i, isStatus, isSync)
		}},
		{"a commit is acknowledged before its status is synced", "commit", func(tr *crashTrial, i int, op fsOp) bool {
			return isSync(op) && tr.followed(i, isAck, isSync)
		}},
		{"the status of a deferred transaction is overwritten before its data are synced", "settle", func(tr *crashTrial, i int, op fsOp) bool {
			return isSync(op) && tr.followed(i, isStatus, isSync)
		}},
		{"Flush returns before the statuses are synced", "settle", func(tr *crashTrial, i int, op fsOp) bool {
			return isSync(op) && tr.followed(i, isAck, isSync)
		}},
		{"nothing is synced", "commit", syncOf(func(string) bool { return true })},
		{"the name of a new file is not synced", "commit", syncOf(func(path string) bool { return path == "." })},
		{"the index is renamed before it is synced", "index", syncOf(func(path string) bool { return strings.HasSuffix(path, ".index_tmp") })},
		{"the packed file is renamed before it is synced", "pack", syncOf(func(path string) bool { return path == crashData+".pack" })},
		{"the directory is not synced after the packed file is renamed", "pack", func(tr *crashTrial, i int, op fsOp) bool {
			return isSync(op) && op.Path == "." && !tr.followed(i, isSwitch, func(op fsOp) bool { return isSync(op) && op.Path == "." }) && i > 50
		}},
		{"the directory is not synced before the packed file is renamed", "pack", func(tr *crashTrial, i int, op fsOp) bool {
			return isSync(op) && op.Path == "." && tr.followed(i, isSwitch, func(op fsOp) bool { return isSync(op) && op.Path == "." })
		}},
		{"the old index stays beside the packed file", "pack", func(_ *crashTrial, _ int, op fsOp) bool {
			return op.Kind == "remove" && op.Path == crashData+".index"
		}},
		{"a blob is renamed before it is synced", "blob", syncOf(func(path string) bool { return strings.HasPrefix(path, crashBlobs+"/tmp/") })},
		{"the directory of a blob is not synced", "blob", syncOf(func(path string) bool { return strings.HasPrefix(path, crashBlobs+"/0x00/") })},
		{"a taken blob is linked before it is synced", "image", syncOf(func(path string) bool { return strings.HasPrefix(path, crashBlobs+"/tmp/") })},
		{"the parents of the directories of taken blobs are not synced", "image", syncOf(func(path string) bool { return blobLevel(path) == 7 })},
		{"the name of one blob of an image is not synced", "image", syncOf(func(path string) bool {
			return blobLevel(path) == 8 && strings.HasSuffix(path, "3")
		})},
		{"the names of bulk blobs are not synced", "bulk", func(tr *crashTrial, i int, op fsOp) bool {
			renames := func(op fsOp) bool { return op.Kind == "rename" }
			return isSync(op) && op.Path == wholeFS && !tr.followed(i, renames, func(op fsOp) bool { return op.Path == crashData && op.Kind == "sync" })
		}},
		{"a transaction is written before its blob has its name", "blob", func(_ *crashTrial, _ int, op fsOp) bool {
			return op.Kind == "rename" && filepath.Ext(op.To) == ".blob"
		}},
	}
}

func TestCrashCampaignNoticesPlantedBugs(t *testing.T) {
	t.Parallel()
	sample := sampler(t, 5)
	for _, bug := range plantedBugs() {
		if !sample() {
			continue
		}
		t.Run(bug.name, func(t *testing.T) {
			t.Parallel()
			const records = 10
			states := 0
			for seed := range uint64(records) {
				tr := record(t, bug.workload, seed)
				found, planted := tr, 0
				found.ops = tr.without(func(i int, op fsOp) bool {
					missing := bug.missing(tr, i, op)
					if missing {
						planted++
					}
					return missing
				})
				found.seen = make(map[[sha256.Size]byte][]loggedTxn)
				if err := found.play(4 * statesPerRecord); err != nil && planted > 0 {
					first, _, _ := strings.Cut(err.Error(), "\n")
					t.Logf("%d calls left out; noticed in seed %d after %d states: %s", planted, seed, states+tr.states, first)
					return
				}
				states += tr.states
			}
			t.Errorf("not noticed in %d states", states)
		})
	}
}
