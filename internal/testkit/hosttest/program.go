package hosttest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"
)

const (
	programVariable = "HOSTTEST_PARENTS_PROGRAM"
	buildTimeout    = 20 * time.Minute // enough for an empty build cache
)

// Program is zeoraid, built from the current sources. The zero value is ready for use. The tests of a
// package share one Program, and their TestMain calls [Program.Remove].
type Program struct {
	// Settings are further environment entries for the go command, such as GOOS.
	Settings []string

	once      sync.Once
	dir, path string
	err       error
}

// Build returns the path of zeoraid, which every user can run. Its directory has no other files, so it
// can be added to PATH. Only the first call builds, and all calls return its result.
func (p *Program) Build(ctx context.Context) (string, error) {
	p.once.Do(func() {
		if p.path = os.Getenv(programVariable); p.path == "" {
			p.err = p.build(ctx)
		}
	})
	return p.path, p.err
}

func (p *Program) build(ctx context.Context) (err error) {
	if p.dir, err = os.MkdirTemp("", "zeoraid"); err != nil {
		return err
	}
	p.path = filepath.Join(p.dir, "zeoraid")
	ctx, cancel := context.WithTimeout(ctx, buildTimeout)
	defer cancel()
	// Linking takes seconds. Unlike go build, go run keeps the result in the build cache, under a hash of
	// all sources and flags. Here it passes the executable to cp instead of running it.
	cmd := exec.CommandContext(ctx, "go", "run", "-exec", "cp", "github.com/zeoraid/raidstorage/cmd/zeoraid", p.path)
	cmd.Env = append(append(os.Environ(), "CGO_ENABLED=0"), p.Settings...) // the name resolver of a release
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build zeoraid: %w: %s", err, out)
	}
	return errors.Join(os.Chmod(p.dir, 0o755), os.Chmod(p.path, 0o755))
}

// Env returns an environment entry for a child process that runs tests, for example in a namespace. The
// child then uses this build. [Program.Build] must have succeeded.
func (p *Program) Env() string { return programVariable + "=" + p.path }

// Remove deletes the program, if this process has built it.
func (p *Program) Remove() {
	if p.dir != "" {
		_ = os.RemoveAll(p.dir) // a leftover does not affect the result
	}
}
