package main

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const wheelMetadata = `Metadata-Version: 2.4
Name: zeoraid
Version: %s
Summary: RAID-1 for ZODB: a replicated drop-in ZEO server for Zope and Plone
License-Expression: %s
License-File: LICENSE
License-File: ` + licencesOfDeps + `
Project-URL: Source, https://github.com/zeoraid/raidstorage
Requires-Python: >=3.8
Provides-Extra: buildout
Requires-Dist: plone.recipe.zeoserver>=3; extra == "buildout"
Provides-Extra: client
Requires-Dist: ZEO>=5.4; extra == "client"
Description-Content-Type: text/markdown

`

const wheelEntryPoints = `[console_scripts]
zeoraid-undelete = zeoraid.undelete:main

[zc.buildout]
default = zeoraid.recipe:Recipe

[zodburi.resolvers]
zeoraid = zeoraid.client.uri:resolve
`

// wheelTags returns the platform tags for an architecture. The binary is static, so it works with
// any C library.
func wheelTags(arch string) []string {
	machine := map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[arch]
	return []string{"manylinux_2_17_" + machine, "manylinux2014_" + machine, "musllinux_1_1_" + machine}
}

// wheel builds the package for pip, with the binary as a script, the buildout recipe, the client
// and zeoraid-undelete.
func (b *build) wheel(arch string) (string, error) {
	version := pythonVersion(b.version)
	info, data := "zeoraid-"+version+".dist-info/", "zeoraid-"+version+".data/"
	program, err := os.ReadFile(b.program("linux-"+arch, "zeoraid"))
	if err != nil {
		return "", err
	}
	about, err := os.ReadFile(filepath.Join(b.root, "python", "README.md"))
	if err != nil {
		return "", err
	}
	licence, err := os.ReadFile(filepath.Join(b.root, "LICENSE"))
	if err != nil {
		return "", err
	}
	kind := "Wheel-Version: 1.0\nGenerator: zeoraid-packaging\nRoot-Is-Purelib: false\n"
	for _, tag := range wheelTags(arch) {
		kind += "Tag: py3-none-" + tag + "\n"
	}
	files := []file{
		{data + "scripts/zeoraid", program, 0o755},
		{info + "METADATA", append(fmt.Appendf(nil, wheelMetadata, version, b.libraries.expression()), about...), 0o644},
		{info + "WHEEL", []byte(kind), 0o644},
		{info + "entry_points.txt", []byte(wheelEntryPoints), 0o644},
		{info + "licenses/LICENSE", licence, 0o644},
	}
	for _, f := range b.text {
		if f.path == documentPath+licencesOfDeps {
			files = append(files, file{info + "licenses/" + licencesOfDeps, f.data, f.mode})
		}
	}
	modules, err := b.pythonPackage()
	if err != nil {
		return "", err
	}
	files = append(files, modules...)
	name := "zeoraid-" + version + "-py3-none-" + strings.Join(wheelTags(arch), ".") + ".whl"
	return name, b.zip(name, files, info+"RECORD")
}

// pythonPackage returns the modules and ZConfig components of the Python package.
func (b *build) pythonPackage() ([]file, error) {
	var files []file
	source := os.DirFS(filepath.Join(b.root, "python"))
	err := fs.WalkDir(source, "zeoraid", func(path string, _ fs.DirEntry, err error) error {
		if ext := filepath.Ext(path); err != nil || ext != ".py" && ext != ".xml" {
			return err
		}
		text, err := fs.ReadFile(source, path)
		files = append(files, file{path, text, 0o644})
		return err
	})
	return files, err
}

// zip writes a wheel, followed by the file record, which lists its contents.
func (b *build) zip(name string, files []file, record string) error {
	files = sorted(files)
	var list strings.Builder
	for _, f := range files {
		sum := sha256.Sum256(f.data)
		fmt.Fprintf(&list, "%s,sha256=%s,%d\n", f.path, base64.RawURLEncoding.EncodeToString(sum[:]), len(f.data))
	}
	fmt.Fprintf(&list, "%s,,\n", record)
	var out bytes.Buffer
	w := zip.NewWriter(&out)
	for _, f := range append(files, file{record, []byte(list.String()), 0o644}) {
		h := &zip.FileHeader{Name: f.path, Method: zip.Deflate, Modified: b.time}
		h.SetMode(f.mode)
		part, err := w.CreateHeader(h)
		if err != nil {
			return err
		}
		if _, err := part.Write(f.data); err != nil {
			return err
		}
	}
	if err := w.Close(); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(b.out, name), out.Bytes(), 0o666)
}
