package main

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

func TestBackupVerifyReportsDamageMarks(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	file := filestorage.Backend("a", d+"/a.fs", filestorage.Options{BlobDir: d + "/a"})
	m := mirrorfixture.Open(t, raidstorage.Config{Name: "main", StateDir: t.TempDir(), Backends: []raidstorage.Backend{file}})
	mirrorfixture.CopyDamagedRoot(t, m)
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	backup := emptyArchive(t, d+"/archive", nil)
	runExpecting(t, exitClean, "", "copy", d+"/a.fs", backup, "-blob-dir", d+"/a")
	runExpecting(t, exitFindings, "1 transaction with a damage mark", "backup", "verify", backup)
	runExpecting(t, exitFindings, `"marked":[`, "backup", "verify", "-json", backup)
}
