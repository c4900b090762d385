package tempdir

import (
	"bytes"
	"crypto/aes"
	"crypto/rand"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func createFile(t testing.TB) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "spool"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func TestEncryptedFileReturnsItsDataAtAnyOffset(t *testing.T) {
	t.Parallel()
	want := make([]byte, 2*encryptStep+100)
	rand.Read(want)
	data := bytes.Clone(want)
	e := Encrypt(createFile(t))
	w := io.NewOffsetWriter(e, 0)
	for _, part := range [][]byte{data[:0], data[:5], data[5:37], data[37:]} {
		if n, err := w.Write(part); n != len(part) || err != nil {
			t.Fatalf("wrote %d of %d bytes: %v", n, len(part), err)
		}
	}
	if !bytes.Equal(data, want) {
		t.Error("a write has modified its argument")
	}
	for _, offset := range []int{0, 1, 15, 16, 17, encryptStep + 3, len(want)} {
		got := make([]byte, len(want)+1)
		if n, err := e.ReadAt(got, int64(offset)); err != io.EOF || !bytes.Equal(got[:n], want[offset:]) {
			t.Errorf("from offset %d, the %d bytes differ, or the error is wrong: %v", offset, n, err)
		}
	}
}

func TestEncryptedFilesNeverRepeatTheKeyStream(t *testing.T) {
	t.Parallel()
	const size = encryptStep + aes.BlockSize
	seen := make(map[string]bool)
	for range 2 {
		f := createFile(t)
		w := io.NewOffsetWriter(Encrypt(f), 0)
		for range 2 {
			if _, err := w.Write(make([]byte, size)); err != nil {
				t.Fatal(err)
			}
		}
		stored, err := os.ReadFile(f.Name())
		if err != nil {
			t.Fatal(err)
		}
		for block := range slices.Chunk(stored, aes.BlockSize) {
			seen[string(block)] = true
		}
	}
	if want := 4 * size / aes.BlockSize; len(seen) != want {
		t.Errorf("got %d different blocks, want %d", len(seen), want)
	}
}
