package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// traceTimeout bounds a test without a mutant.
	traceTimeout = 15 * time.Minute
	// maxDataKiB bounds the memory of a mutant that allocates without end.
	maxDataKiB = 4 << 20
)

// suite is the compiled tests, with what they reach.
type suite struct {
	*tree
	work  string
	tests []*test
	// reaching lists the tests in which a mutant changes a value, by its id.
	reaching map[int][]*test
}

type test struct {
	dir, name, binary string
	key               string // changes with the mutants, and with the file of the test
	trace
}

// trace is the result of a test without a mutant.
type trace struct {
	Failed    bool
	Wall, CPU time.Duration
	Reached   []int
}

func prepareSuite(ctx context.Context, t *tree, work string, jobs int) (*suite, error) {
	s := &suite{tree: t, work: work, reaching: make(map[int][]*test)}
	// The other packages cannot reach a mutant. The examples only repeat the tests, and tests/rules reads the source.
	format := `{{if .ForTest}}{{else}}{{range .Deps}}{{if eq . "` + switchPackage + `"}}{{$.ImportPath}}{{end}}{{end}}{{end}}`
	mains, err := goList(ctx, format, "-overlay", t.overlay, "-test", "./...")
	if err != nil {
		return nil, err
	}
	for _, name := range mains {
		path, isTest := strings.CutSuffix(name, ".test")
		if isTest && !strings.Contains(path, "/examples/") && !strings.HasSuffix(path, "/tests/rules") {
			if err := s.compile(ctx, path); err != nil {
				return nil, fmt.Errorf("compile the tests of %s: %w", path, err)
			}
		}
	}
	fmt.Fprintf(os.Stderr, "%d mutants, %d tests\n", len(t.mutants), len(s.tests))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(jobs)
	for _, each := range s.tests {
		group.Go(func() error { return s.trace(ctx, each) })
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	for _, each := range s.tests {
		if each.Failed {
			fmt.Fprintf(os.Stderr, "omitting %s in %s, which fails without a mutant\n", each.name, each.dir)
			continue
		}
		for _, id := range each.Reached {
			s.reaching[id] = append(s.reaching[id], each)
		}
	}
	return s, nil
}

// compile builds the tests of a package, and adds them to s.
func (s *suite) compile(ctx context.Context, path string) error {
	dir := "." + strings.TrimPrefix(path, modulePath)
	binary := filepath.Join(s.work, "bin", strings.ReplaceAll(strings.TrimPrefix(path, "github.com/"), "/", "_"))
	cmd := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-tags", "long", "-overlay", s.overlay, "-o", binary, dir)
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return err
	}
	files, err := goList(ctx, `{{range .TestGoFiles}}{{.}}{{"\n"}}{{end}}{{range .XTestGoFiles}}{{.}}{{"\n"}}{{end}}`, dir)
	if err != nil {
		return err
	}
	declaration := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w*)\(\w+ \*testing\.[TF]\)`)
	for _, file := range files {
		source, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			return err
		}
		for _, found := range declaration.FindAllStringSubmatch(string(source), -1) {
			key := sha256.Sum256(append([]byte(s.digest+dir+found[1]), source...))
			s.tests = append(s.tests, &test{dir: dir, name: found[1], binary: binary, key: fmt.Sprintf("%x", key[:12])})
		}
	}
	return nil
}

// trace fills in t.trace, from an earlier run if possible.
func (s *suite) trace(ctx context.Context, t *test) error {
	saved := filepath.Join(s.work, "traces", t.key)
	if text, err := os.ReadFile(saved); err == nil && json.Unmarshal(text, &t.trace) == nil {
		return nil
	}
	if err := writeFile(saved, make([]byte, len(s.mutants)+1)); err != nil {
		return err
	}
	result, err := s.run(ctx, t, "RAIDSTORAGE_MUTANT_TRACE="+saved, traceTimeout)
	if err != nil {
		return err
	}
	reached, err := os.ReadFile(saved)
	if err != nil {
		return err
	}
	t.trace = result
	for id, isReached := range reached {
		if isReached != 0 {
			t.Reached = append(t.Reached, id)
		}
	}
	if t.Failed { // perhaps by chance, so the next run tries again
		return os.Remove(saved)
	}
	text, err := json.Marshal(t.trace)
	return errors.Join(err, os.WriteFile(saved, text, 0o666))
}

// run runs one test with an additional environment variable. It ends all its processes, and removes its temporary files.
func (s *suite) run(ctx context.Context, t *test, variable string, timeout time.Duration) (trace, error) {
	temp, err := os.MkdirTemp("", "m")
	if err != nil {
		return trace{}, err
	}
	defer os.RemoveAll(temp)
	if err := os.Chmod(temp, os.ModeSticky|0o777); err != nil { // some tests change their user
		return trace{}, err
	}
	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	limited := fmt.Sprintf(`ulimit -d %d && exec "$@"`, maxDataKiB)
	cmd := exec.CommandContext(bounded, "sh", "-c", limited, "sh", t.binary, "-test.failfast", "-test.run", "^"+t.name+"$")
	flags := "GOFLAGS=" + os.Getenv("GOFLAGS") + " -overlay=" + s.overlay // for the programs that tests build
	cmd.Dir, cmd.Env = t.dir, slices.Concat(os.Environ(), []string{variable, flags, "TMPDIR=" + temp})
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	began := time.Now()
	if err := cmd.Start(); err != nil {
		return trace{}, err
	}
	failure := cmd.Wait()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // usually none is left
	cpu := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return trace{Failed: failure != nil, Wall: time.Since(began), CPU: cpu}, ctx.Err()
}
