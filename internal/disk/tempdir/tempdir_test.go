package tempdir

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// Only the first calls wait for a hung disk. Once it responds, it is used again, and the files of
// the abandoned calls are removed.
func TestOnlyTheFirstCallsWaitForAHungDisk(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tmp")
	synctest.Test(t, func(t *testing.T) {
		var disks Disks
		answers := make(chan struct{})
		slow := func(dir, pattern string) (tempFile, error) {
			<-answers
			return createIn(dir, pattern)
		}
		began := time.Now()
		for range 3 {
			if m, err := disks.create([]string{dir}, "x-*", slow); err == nil {
				t.Errorf("%s was made", m.file.Name())
			}
		}
		if took := time.Since(began); took != timeout {
			t.Errorf("they waited for %v", took)
		}
		close(answers)
		synctest.Wait()
		m, err := disks.create([]string{dir}, "x-*", slow)
		if err != nil {
			t.Fatal(err)
		}
		defer m.file.Close()
		if files, err := os.ReadDir(dir); err != nil || len(files) != 1 {
			t.Errorf("there are %v, %v", files, err)
		}
	})
}

func TestSlowCreationDoesNotFailOpenFiles(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		var disks Disks
		f, err := disks.CreateIn(dir, "x-*")
		if err != nil {
			t.Fatal(err)
		}
		defer f.Discard()
		resume := make(chan struct{})
		defer close(resume)
		if _, err := disks.create([]string{dir}, "y-*", func(string, string) (tempFile, error) { <-resume; return tempFile{}, nil }); err == nil {
			t.Fatal("the creation did not time out")
		}
		got := make([]byte, 4)
		_, writeErr := f.Write([]byte("data"))
		if _, err := f.ReadAt(got, 0); writeErr != nil || err != nil || string(got) != "data" {
			t.Errorf("write: %v; read: %q, %v", writeErr, got, err)
		}
	})
}

// A nearly full disk is used only if no other has more space.
func TestNearlyFullDiskIsUsedLast(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	for _, test := range []struct {
		free []uint64
		want string
	}{
		{[]uint64{ampleFree, ampleFree}, "0"},
		{[]uint64{ampleFree - 1, 0, ampleFree}, "2"},
		{[]uint64{0, ampleFree - 1, 1}, "1"},
		{[]uint64{1, 1}, "0"},
	} {
		free := make(map[string]uint64)
		var dirs []string
		for i, n := range test.free {
			dir := filepath.Join(root, string(rune('0'+i)))
			dirs, free[dir] = append(dirs, dir), n
		}
		m, err := new(Disks).create(dirs, "x-*", func(dir, pattern string) (tempFile, error) {
			m, err := createIn(dir, pattern)
			m.free = free[dir]
			return m, err
		})
		if err != nil {
			t.Fatal(err)
		}
		if got := filepath.Base(filepath.Dir(m.file.Name())); got != test.want {
			t.Errorf("with %v free it is in %s, want %s", test.free, got, test.want)
		}
		m.discard()
	}
	if left, err := filepath.Glob(filepath.Join(root, "*", "*")); err != nil || len(left) > 0 {
		t.Errorf("there are %v, %v", left, err)
	}
}
