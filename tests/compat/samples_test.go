package compat

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// released returns the paths of a listing, or of a file or directory of stored data, in all releases that have it.
// Stored data is unpacked for t alone. In both cases, the path ends with the release's name, followed by name.
func released(t *testing.T, name string) []string {
	t.Helper()
	paths := glob(t, "testdata", "*", name) // a listing, or what this run records
	if filepath.Ext(name) != ".txt" {
		dir := t.TempDir()
		sample, _, _ := strings.Cut(name, "/")
		for _, path := range glob(t, "testdata", "*", "data.tar.gz") {
			unpack(t, path, sample, filepath.Join(dir, filepath.Base(filepath.Dir(path))))
		}
		paths = slices.Concat(glob(t, dir, "*", name), paths)
	}
	if len(paths) == 0 {
		t.Fatalf("no release has %s", name)
	}
	return paths
}

// glob returns the paths below dir that match a pattern. The name of dir may contain any character.
func glob(t *testing.T, dir string, pattern ...string) []string {
	t.Helper()
	paths, err := fs.Glob(os.DirFS(dir), strings.Join(pattern, "/"))
	testutil.Must(t, err)
	for i, path := range paths {
		paths[i] = filepath.Join(dir, path)
	}
	return paths
}

// unpack extracts the top-level directory named sample from an archive into dir.
func unpack(t *testing.T, archive, sample, dir string) {
	t.Helper()
	file, err := os.Open(archive)
	testutil.Must(t, err)
	defer file.Close()
	plain, err := gzip.NewReader(file)
	testutil.Must(t, err)
	entries := tar.NewReader(plain)
	for {
		entry, err := entries.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		testutil.Must(t, err)
		if entry.Typeflag != tar.TypeReg || !filepath.IsLocal(entry.Name) {
			t.Fatalf("%s: %s is not a regular file with a relative path", archive, entry.Name)
		}
		if strings.HasPrefix(entry.Name, sample+"/") {
			data, err := io.ReadAll(entries)
			testutil.Must(t, err)
			path := filepath.Join(dir, entry.Name)
			testutil.Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
			testutil.Must(t, os.WriteFile(path, data, entry.FileInfo().Mode()))
		}
	}
	_, err = io.Copy(io.Discard, plain) // gzip verifies its checksum at the end
	testutil.Must(t, err)
}

// sampleName returns the last three elements of a path, such as "1e149d77/stored/closed", as the name of a subtest.
func sampleName(path string) string {
	elements := strings.Split(filepath.ToSlash(path), "/")
	return strings.Join(elements[len(elements)-3:], "/")
}
