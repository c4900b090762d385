// Package filefixture has the helpers that the tests of package filestorage share with those of its internal packages.
package filefixture

import (
	"os"
	"path/filepath"
	"testing"
)

// Testdata returns the path of a file in filestorage/testdata, for a test of filestorage or of one of its internal packages.
func Testdata(name string) string {
	if _, err := os.Stat("filestorage.go"); err == nil {
		return filepath.Join("testdata", name)
	}
	return filepath.Join("..", "..", "testdata", name)
}

// Golden returns the contents of a file in filestorage/testdata.
func Golden(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(Testdata(name))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Place copies golden files to a new directory, the first as Data.fs.
func Place(t testing.TB, data string, index string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	Write(t, path, Golden(t, data))
	if index != "" {
		Write(t, path+".index", Golden(t, index))
	}
	return path
}

// Write creates or replaces a file.
func Write(t testing.TB, path string, b []byte) {
	t.Helper()
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// Read returns the contents of a file.
func Read(t testing.TB, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Mkdir creates a directory and its parents.
func Mkdir(t testing.TB, path string) {
	t.Helper()
	if err := os.MkdirAll(path, 0o777); err != nil {
		t.Fatal(err)
	}
}

// Remove removes a file.
func Remove(t *testing.T, path string) {
	t.Helper()
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
}
