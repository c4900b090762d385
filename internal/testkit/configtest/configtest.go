// Package configtest loads and opens configurations for the tests of the packages config and running.
package configtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

// Write creates a directory with the files, and returns the path of zeo.conf in it.
func Write(t testing.TB, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return filepath.Join(dir, "zeo.conf")
}

// Env looks variables up in a map, and nowhere else.
func Env(vars map[string]string) config.Options {
	return config.Options{Getenv: func(name string) (string, bool) {
		v, ok := vars[name]
		return v, ok
	}}
}

// Load loads text as a configuration that must be valid.
func Load(t testing.TB, text string, vars map[string]string) *config.Config {
	t.Helper()
	c, err := config.Load(Write(t, map[string]string{"zeo.conf": text}), Env(vars))
	if err != nil {
		t.Fatalf("Load: %v\n%s", err, text)
	}
	return c
}

// Messages formats faults, without the directories of their files.
func Messages(faults []config.Fault) []string {
	var all []string
	for _, f := range faults {
		f.File = filepath.Base(f.File)
		all = append(all, f.String())
	}
	return all
}

// MakeDirs creates directories under a new one, which it returns.
func MakeDirs(t testing.TB, names ...string) string {
	t.Helper()
	root := t.TempDir()
	for _, name := range names {
		if err := os.MkdirAll(filepath.Join(root, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// IsEmpty reports whether there are no changes.
func IsEmpty(d config.Difference) bool {
	return len(d.Changes)+len(d.Hosts)+len(d.Sites)+len(d.Fixed) == 0
}

// LoadHost loads a configuration as the named host. With "", the host is not specified.
func LoadHost(t *testing.T, text, host string) (*config.Config, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "zeo.conf")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	opts := Env(nil)
	opts.Host = host
	return config.Load(file, opts)
}

// WarningsOf checks a file in dir with the given mirrors, and returns its warnings.
func WarningsOf(t *testing.T, dir string, mirrors ...string) string {
	t.Helper()
	file := filepath.Join(dir, "zeoraid.conf")
	if err := os.WriteFile(file, []byte("<zeo>\naddress 127.0.0.1:8100\n</zeo>\n"+strings.Join(mirrors, "")), 0o600); err != nil {
		t.Fatal(err)
	}
	r, err := config.Check(file, config.Options{})
	if err != nil || len(r.Errors) > 0 {
		t.Fatal(r, err)
	}
	return fmt.Sprint(r.Warnings)
}

// MirrorOf returns the first storage of c, which must be a mirror.
func MirrorOf(c *config.Config) *config.Mirror { return c.Storages[0].Kind.(*config.Mirror) }
