// Command packaging builds the release artifacts from a git checkout:
//
//	go run ./packaging
//
// It writes binary archives, Debian packages and wheels for Linux on amd64 and arm64, a container
// build context, and their checksums to dist. Uncommitted changes are left out. The flag -only selects
// some of them, as in -only wheel, -only arm64 or -only wheel,amd64.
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

	"github.com/zeoraid/raidstorage/internal/text/release"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	out := flag.String("o", "dist", "output `DIR`; existing files are replaced")
	only := flag.String("only", "", "build only these comma-separated kinds and architectures, such as wheel,amd64")
	flag.Parse()
	if err := run(ctx, *out, *only); err != nil {
		fmt.Fprintln(os.Stderr, "packaging:", err)
		os.Exit(1)
	}
}

// selectTargets returns the kinds of artifacts and the architectures that only names. Either defaults to
// all. Go and Debian use the same names for the architectures.
func selectTargets(only string) (kinds, architectures []string, err error) {
	kinds, architectures = []string{"archive", "deb", "wheel", "container"}, []string{"amd64", "arm64"}
	words := strings.FieldsFunc(only, func(r rune) bool { return r == ',' })
	for _, word := range words {
		if all := slices.Concat(kinds, architectures); !slices.Contains(all, word) {
			return nil, nil, fmt.Errorf("-only: %q is not one of %s", word, strings.Join(all, ", "))
		}
	}
	named := func(all []string) []string {
		if some := slices.DeleteFunc(slices.Clone(all), func(v string) bool { return !slices.Contains(words, v) }); len(some) > 0 {
			return some
		}
		return all
	}
	return named(kinds), named(architectures), nil
}

// build is the state of one run.
type build struct {
	ctx     context.Context
	root    string // a clone of the checkout
	out     string // directory for the artifacts
	work    string // directory for intermediate files; removed at the end
	time    time.Time
	version release.Version
	text    []file // documentation and completion scripts

	libraries libraries // what the binaries link

	kinds, architectures []string // see selectTargets
}

// file is a file of a package.
type file struct {
	path string // relative to the root of the package
	data []byte
	mode os.FileMode
}

func run(ctx context.Context, out, only string) (err error) {
	b := &build{ctx: ctx}
	if b.kinds, b.architectures, err = selectTargets(only); err != nil {
		return err
	}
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
	packers := map[string]func(arch string) (string, error){"archive": b.archive, "deb": b.debian, "wheel": b.wheel,
		"container": func(string) (string, error) { return b.container() }}
	var made []string
	for _, kind := range b.kinds {
		for _, arch := range b.architectures {
			name, err := packers[kind](arch)
			if err != nil {
				return err
			}
			made = append(made, name)
			if kind == "container" { // one context has all architectures
				break
			}
		}
	}
	return b.checksums(made)
}

// clone clones the current checkout. That keeps uncommitted changes out of a release, and lets Go
// determine the version even if the checkout is a worktree.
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

// output runs a program in dir and returns its standard output.
func (b *build) output(dir, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(b.ctx, name, args...)
	cmd.Dir = dir
	return outputOf(cmd)
}

// outputOf runs cmd and returns its standard output.
func outputOf(cmd *exec.Cmd) (string, error) {
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", strings.Join(cmd.Args[:min(3, len(cmd.Args))], " "), err)
	}
	return string(out), nil
}

// goCommand returns a go command with the release settings for a platform.
func (b *build) goCommand(platform string, args ...string) *exec.Cmd {
	goos, arch, _ := strings.Cut(platform, "-")
	cmd := exec.CommandContext(b.ctx, "go", args...)
	cmd.Dir = b.root
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+goos, "GOARCH="+arch, "GOFLAGS=", "GOEXPERIMENT=", "GOAMD64=v1", "GOARM64=v8.0", "GOFIPS140=off")
	return cmd
}

// program returns the path of a built binary.
func (b *build) program(platform, name string) string { return filepath.Join(b.work, platform, name) }

func host() string { return runtime.GOOS + "-" + runtime.GOARCH }

// programs builds the binaries for all architectures and for this machine, and reads the version
// that Go has recorded in them.
func (b *build) programs() error {
	platforms := []string{host()}
	for _, arch := range b.architectures {
		platforms = append(platforms, "linux-"+arch)
	}
	slices.Sort(platforms)
	for _, platform := range slices.Compact(platforms) {
		cmd := b.goCommand(platform, "build", "-trimpath", "-buildvcs=true", "-ldflags=-s -w",
			"-o", filepath.Join(b.work, platform)+string(filepath.Separator), "./cmd/zeoraid", "./packaging/container/start")
		if _, err := outputOf(cmd); err != nil {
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

// checksums writes SHA256SUMS in the format of sha256sum.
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
