//go:build long

package main

import (
	"archive/zip"
	"debug/buildinfo"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestLicenceMetadataCoversTheModulesInTheBinary(t *testing.T) {
	t.Parallel()
	b := &build{ctx: t.Context(), root: "..", work: t.TempDir(), out: t.TempDir(), architectures: []string{"amd64"}}
	zeoraid := hosttest.Program{Settings: append(b.goCommand("linux-amd64").Env, "GOFLAGS=-trimpath")}
	defer zeoraid.Remove()
	built, err := zeoraid.Build(t.Context())
	testutil.Must(t, err)
	info, err := buildinfo.ReadFile(built)
	testutil.Must(t, err)
	program := b.program("linux-amd64", "zeoraid")
	testutil.Must(t, os.MkdirAll(filepath.Dir(program), 0o700))
	testutil.Must(t, os.WriteFile(program, nil, 0o600)) // compressing the real one would take seconds
	b.libraries, err = b.linkedLibraries()
	testutil.Must(t, err)

	files, err := b.debianFiles("amd64")
	testutil.Must(t, err)
	copyright := string(files[slices.IndexFunc(files, func(f file) bool { return f.path == documentPath+"copyright" })].data)
	declared := map[string]string{}
	for _, m := range regexp.MustCompile(`\nFiles: vendor/(.*)/\*\nCopyright: .+\n(?: .+\n)*License: (.+)`).FindAllStringSubmatch(copyright, -1) {
		declared[m[1]] = m[2]
	}
	linked := map[string]string{"std": info.GoVersion}
	for _, dep := range info.Deps {
		linked[dep.Path] = dep.Version
	}
	var ids []string
	notices := string(b.libraries.notices())
	for path, version := range linked {
		if declared[path] == "" || !strings.Contains(notices, "\n==== "+path+" "+version+", ") {
			t.Errorf("%s %s is linked, but lacks an entry in Debian's copyright (%q) or a licence text", path, version, declared[path])
		}
		ids = append(ids, strings.Split(declared[path], " and ")...)
	}
	if len(declared) != len(linked) {
		t.Errorf("%d libraries are declared, and %d linked", len(declared), len(linked))
	}
	for path, want := range map[string]string{ // as these projects state it
		"github.com/hashicorp/errwrap": "MPL-2.0", "github.com/hashicorp/go-multierror": "MPL-2.0", "go.etcd.io/etcd/server/v3": "Apache-2.0",
		"github.com/gorilla/websocket": "BSD-2-Clause", "std": "BSD-3-Clause", "go.etcd.io/bbolt": "MIT", "go.yaml.in/yaml/v3": "Apache-2.0 and MIT",
	} {
		if linked[path] != "" && declared[path] != want {
			t.Errorf("%s is declared as %q, want %s", path, declared[path], want)
		}
	}

	slices.Sort(ids)
	expression := strings.Join(slices.Compact(ids), " AND ")
	name, err := b.wheel("amd64")
	testutil.Must(t, err)
	wheel, err := zip.OpenReader(filepath.Join(b.out, name))
	testutil.Must(t, err)
	defer wheel.Close()
	metadata, err := fs.ReadFile(wheel, "zeoraid-"+pythonVersion(b.version)+".dist-info/METADATA")
	testutil.Must(t, err)
	if want := "\nLicense-Expression: " + expression + "\n"; !strings.Contains(string(metadata), want) {
		t.Errorf("the wheel lacks %q", want)
	}
	image, err := b.source("container", "Containerfile")
	testutil.Must(t, err)
	if want := `org.opencontainers.image.licenses="` + expression + `"`; !strings.Contains(string(image), want) {
		t.Errorf("the Containerfile lacks the label %s", want)
	}
}
