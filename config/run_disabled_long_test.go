//go:build long

package config_test

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
)

// An operator has disabled a backend, and is copying a file to its disk when the server restarts.
func TestStartChangesNoFileOfADisabledBackend(t *testing.T) {
	d := newTwoDisks(t)
	d.outdateSecond(open(t, d.both()))
	whole, err := os.ReadFile(d.dir + "/first/first.fs")
	disk, half := d.dir+"/second", whole[:len(whole)-20]
	d.must(err, os.RemoveAll(disk), os.Mkdir(disk, 0o700), os.WriteFile(disk+"/second.fs", half, 0o600))

	o := open(t, d.both())
	if entries, err := os.ReadDir(disk); err != nil || len(entries) != 1 {
		t.Errorf("the directory has %v, %v", entries, err)
	}
	if now, err := os.ReadFile(disk + "/second.fs"); err != nil || len(now) != len(half) {
		t.Errorf("the file has %d of its %d bytes, %v", len(now), len(half), err)
	}
	d.must(o.Mirrors["main"].Recover(t.Context(), "second"))
}

func TestCommitsToADisabledBackendRefuseAStartOnlyWhileItIsNotInUse(t *testing.T) {
	d := newTwoDisks(t)
	oid := d.outdateSecond(open(t, d.both()))
	trial, err := filestorage.Open(t.Context(), d.dir+"/second/second.fs", filestorage.Options{})
	d.must(err)
	defer trial.Close()
	commit(t, trial, "trial")

	o := open(t, d.both())
	checkData(t, o.Storages["main"], oid, "latest")
	d.must(o.Close())

	commit(t, trial, "in an emergency")
	d.must(trial.Close())
	if says := d.refusal(d.both()); !strings.Contains(says, "-force main/second") {
		t.Error(says)
	}
}
