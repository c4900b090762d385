package main

import (
	"os"
	"path/filepath"
)

// container builds the context for docker build or podman build.
func (b *build) container() (string, error) {
	files := []file{{"rootfs/data/", nil, 0o755}, {"rootfs/copy/", nil, 0o755}, {"rootfs/state/", nil, 0o755}, {"rootfs/var/", nil, 0o755}}
	sources := map[string]string{
		"Containerfile":           "Containerfile",
		"Dockerfile":              "Containerfile",
		"rootfs/app/etc/zeo.conf": "zeo.conf",
		"rootfs/etc/passwd":       "passwd",
	}
	included, err := os.ReadDir(filepath.Join(b.root, "packaging", "container", "include"))
	if err != nil {
		return "", err
	}
	for _, f := range included {
		sources["rootfs/app/include/"+f.Name()] = "include/" + f.Name()
	}
	for path, name := range sources {
		data, err := b.source("container", name)
		if err != nil {
			return "", err
		}
		files = append(files, file{path, data, 0o644})
	}
	licence, err := os.ReadFile(filepath.Join(b.root, "LICENSE"))
	if err != nil {
		return "", err
	}
	files = append(files, file{"rootfs/app/LICENSE", licence, 0o644})
	for _, f := range b.text {
		if f.path == documentPath+licencesOfDeps {
			files = append(files, file{"rootfs/app/" + licencesOfDeps, f.data, f.mode})
		}
	}
	for _, arch := range b.architectures {
		for _, program := range []string{"zeoraid", "start"} {
			data, err := os.ReadFile(b.program("linux-"+arch, program))
			if err != nil {
				return "", err
			}
			files = append(files, file{"bin/" + arch + "/" + program, data, 0o755})
		}
	}
	name := "zeoraid-" + archiveVersion(b.version) + "-container.tar.gz"
	return name, b.tar(name, files)
}
