package rules

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// TestPublicPackagesLinkOnlyWhatTheyNeed checks the indirect imports too, which TestImports does not see.
func TestPublicPackagesLinkOnlyWhatTheyNeed(t *testing.T) {
	t.Parallel()
	if err := touch(); err != nil {
		t.Fatal(err)
	}
	const etcd, minio, prometheus = "go.etcd.io/", "github.com/minio/", "github.com/prometheus/"
	unwanted := map[string][]string{
		". ./storage ./filestorage ./memstorage ./zeoclient ./zeoserver ./zodb ./kv": {
			"github.com/klauspost/", "filippo.io/", minio, modulePath + "/archive",
		},
		"./archive ./backup":      {minio, prometheus},
		"./config ./admin ./door": {etcd},
	}
	for importers, names := range unwanted {
		cmd := exec.CommandContext(t.Context(), "go", slices.Concat([]string{"list", "-deps"}, strings.Fields(importers))...)
		cmd.Dir, cmd.Stderr = root, t.Output()
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("go list: %v", err)
		}
		for _, name := range names {
			if strings.Contains(string(out), name) {
				t.Errorf("one of %s links %s", importers, name)
			}
		}
	}
}
