package offline_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
)

func TestIndexThatTheUserMayNotReadIsNotDamage(t *testing.T) {
	t.Parallel()
	path := filefixture.Place(t, "tree.fs", "")
	dir := filepath.Dir(path)
	if err := errors.Join(os.WriteFile(path+".index", nil, 0), os.Chmod(path+".index", 0), os.Chmod(path, 0o644),
		os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755)); err != nil {
		t.Fatal(err)
	}
	var findings []filestorage.Finding
	err := filefixture.AsUserOf(os.Getegid(), func() error {
		_, err := filestorage.Check(t.Context(), path, filestorage.InspectOptions{Found: func(f filestorage.Finding) { findings = append(findings, f) }})
		return err
	})
	if err != nil || len(findings) != 1 || !findings[0].Warning {
		t.Errorf("got %v and the findings %+v, want one warning", err, findings)
	}
}
