// Command packaging builds the release artifacts from a git checkout:
//
//	go run ./packaging
//
// It writes binary archives, Debian packages and wheels for Linux on amd64 and arm64, a container
// build context, and their checksums to dist. Uncommitted changes are left out.
//
// The build is reproducible: with the same versions of Go and dpkg-deb, a commit yields the same
// bytes on every machine, because all timestamps are the commit time and local paths are omitted.
// It requires git and dpkg-deb. The go command fetches other tools at pinned versions.
package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"debug/buildinfo"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/release"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	out := flag.String("o", "dist", "output `DIR`; existing files are replaced")
	flag.Parse()
	if err := run(ctx, *out); err != nil {
		fmt.Fprintln(os.Stderr, "packaging:", err)
		os.Exit(1)
	}
}

// architectures are those of Linux that are built for, as Go names them, and Debian too.
func architectures() []string { return []string{"amd64", "arm64"} }

// build is one run.
type build struct {
	ctx     context.Context
	root    string // of a clone of the checkout
	out     string // for what is released
	work    string // for what it is made of; removed at the end
	time    time.Time
	version release.Version
	text    []file // what accompanies the program
}

// file is a file of a package.
type file struct {
	path string // from the package's root, without a slash at its beginning
	data []byte
	mode os.FileMode
}

func run(ctx context.Context, out string) (err error) {
	b := &build{ctx: ctx}
	if b.out, err = filepath.Abs(out); err != nil {
		return err
	}
	if b.work, err = os.MkdirTemp("", "zeoraid-packaging-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(b.work)) }()
	if err := b.clone(); err != nil {
		return fmt.Errorf("cannot clone the git checkout: %w", err)
	}
	seconds, err := b.output(b.root, "git", "log", "-1", "--format=%ct")
	if err != nil {
		return err
	}
	unix, err := strconv.ParseInt(strings.TrimSpace(seconds), 10, 64)
	if err != nil {
		return err
	}
	b.time = time.Unix(unix, 0).UTC()
	if err := b.programs(); err != nil {
		return err
	}
	if err := b.buildDocs(); err != nil {
		return err
	}
	if err := os.MkdirAll(b.out, 0o777); err != nil {
		return err
	}
	var made []string
	for _, arch := range architectures() {
		for _, pack := range []func(arch string) (string, error){b.archive, b.debian, b.wheel} {
			name, err := pack(arch)
			if err != nil {
				return err
			}
			made = append(made, name)
		}
	}
	name, err := b.container()
	if err != nil {
		return err
	}
	return b.checksums(append(made, name))
}

// clone makes a clone of the checkout that this is run in. So a release never has what is not
// committed, and Go finds the version also where the checkout is a worktree.
func (b *build) clone() error {
	top, err := b.output("", "git", "rev-parse", "--show-toplevel")
	if err != nil {
		return err
	}
	top = strings.TrimSpace(top)
	changes, err := b.output(top, "git", "status", "--porcelain")
	if err != nil {
		return err
	}
	if changes != "" {
		fmt.Fprintf(os.Stderr, "packaging: leaving out uncommitted changes:\n%s", changes)
	}
	b.root = filepath.Join(b.work, "checkout")
	_, err = b.output("", "git", "clone", "--quiet", top, b.root)
	return err
}

// output runs a program in dir and returns what it writes.
func (b *build) output(dir, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(b.ctx, name, args...)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", strings.Join(append([]string{name}, args[:min(2, len(args))]...), " "), err)
	}
	return string(out), nil
}

// program is where the program of a platform is, once it is built.
func (b *build) program(platform, name string) string { return filepath.Join(b.work, platform, name) }

func host() string { return runtime.GOOS + "-" + runtime.GOARCH }

// programs builds for all architectures and for this machine. Go writes the version into them.
func (b *build) programs() error {
	platforms := []string{host()}
	for _, arch := range architectures() {
		platforms = append(platforms, "linux-"+arch)
	}
	slices.Sort(platforms)
	for _, platform := range slices.Compact(platforms) {
		goos, arch, _ := strings.Cut(platform, "-")
		cmd := exec.CommandContext(b.ctx, "go", "build", "-trimpath", "-buildvcs=true", "-ldflags=-s -w",
			"-o", filepath.Join(b.work, platform)+string(filepath.Separator), "./cmd/zeoraid", "./packaging/container/start")
		cmd.Dir, cmd.Stderr = b.root, os.Stderr
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+goos, "GOARCH="+arch, "GOFLAGS=", "GOEXPERIMENT=", "GOAMD64=v1", "GOARM64=v8.0", "GOFIPS140=off")
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("go build for %s: %w", platform, err)
		}
	}
	info, err := buildinfo.ReadFile(b.program(host(), "zeoraid"))
	if err != nil {
		return err
	}
	if !strings.HasPrefix(info.Main.Version, "v") {
		return fmt.Errorf("go recorded no version for this checkout: %q", info.Main.Version)
	}
	b.version = release.Parse(info.Main.Version)
	return nil
}

// checksums writes them as sha256sum does, which can check them.
func (b *build) checksums(names []string) error {
	slices.Sort(names)
	var sums strings.Builder
	for _, name := range names {
		data, err := os.ReadFile(filepath.Join(b.out, name))
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(data), name)
	}
	fmt.Print(sums.String())
	return os.WriteFile(filepath.Join(b.out, "SHA256SUMS"), []byte(sums.String()), 0o666)
}

// sorted returns files in the order of their paths.
func sorted(files []file) []file {
	files = slices.Clone(files)
	slices.SortFunc(files, func(a, b file) int { return cmp.Compare(a.path, b.path) })
	return files
}
