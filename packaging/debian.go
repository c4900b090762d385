package main

import (
	"crypto/md5"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// maintainer has a URL in place of the usual mail address.
const maintainer = "raidstorage authors <https://github.com/zeoraid/raidstorage>"

const debianControl = `Package: zeoraid
Version: %s
Architecture: %s
Maintainer: %s
Installed-Size: %d
Depends: adduser
Suggests: python3-zodb
Section: database
Priority: optional
Homepage: https://github.com/zeoraid/raidstorage
Description: replicated ZEO server for ZODB, Zope and Plone
 A drop-in ZEO server that mirrors a ZODB database on several disks or ZEO
 servers, like RAID-1. It keeps serving when a backend fails, and resyncs
 the backend while applications keep running.
 .
 The service does not start automatically. See /etc/zeoraid/zeoraid.conf.
`

// debian builds the Debian package.
func (b *build) debian(arch string) (string, error) {
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		return "", fmt.Errorf("building a Debian package requires dpkg-deb (apt install dpkg, or brew install dpkg): %w", err)
	}
	files, err := b.debianFiles(arch)
	if err != nil {
		return "", err
	}
	version := debianVersion(b.version) + "-1"
	var sums strings.Builder
	size := 0
	for _, f := range sorted(files) {
		fmt.Fprintf(&sums, "%x  %s\n", md5.Sum(f.data), f.path)
		size += (len(f.data) + 1023) / 1024
	}
	files = append(files,
		file{"DEBIAN/control", fmt.Appendf(nil, debianControl, version, arch, maintainer, size), 0o644},
		file{"DEBIAN/conffiles", []byte("/etc/zeoraid/zeoraid.conf\n"), 0o644},
		file{"DEBIAN/md5sums", []byte(sums.String()), 0o644})
	for _, script := range []string{"postinst", "prerm", "postrm"} {
		data, err := b.source("debian", script)
		if err != nil {
			return "", err
		}
		files = append(files, file{"DEBIAN/" + script, data, 0o755})
	}
	tree := filepath.Join(b.work, "debian-"+arch)
	if err := writeTree(tree, files); err != nil {
		return "", err
	}
	name := "zeoraid_" + version + "_" + arch + ".deb"
	cmd := exec.CommandContext(b.ctx, "dpkg-deb", "--root-owner-group", "-Zxz", "--build", tree, filepath.Join(b.out, name))
	cmd.Env = append(os.Environ(), fmt.Sprintf("SOURCE_DATE_EPOCH=%d", b.time.Unix()))
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("dpkg-deb: %w\n%s", err, out)
	}
	return name, nil
}

// source reads a file of the packaging directory.
func (b *build) source(path ...string) ([]byte, error) {
	return os.ReadFile(filepath.Join(append([]string{b.root, "packaging"}, path...)...))
}

// debianFiles returns the files that the package installs.
func (b *build) debianFiles(arch string) ([]file, error) {
	program, err := os.ReadFile(b.program("linux-"+arch, "zeoraid"))
	files := []file{{"usr/bin/zeoraid", program, 0o755}}
	for path, name := range map[string]string{
		"lib/systemd/system/zeoraid.service":  "zeoraid.service",
		"etc/zeoraid/zeoraid.conf":            "zeoraid.conf",
		documentPath + "copyright":            "copyright",
		"usr/share/lintian/overrides/zeoraid": "lintian-overrides",
	} {
		data, missing := b.source("debian", name)
		err = errors.Join(err, missing)
		if name == "copyright" {
			data = append(data, b.libraries.debianCopyright()...)
		}
		files = append(files, file{path, data, 0o644})
	}
	changes := fmt.Sprintf("zeoraid (%s-1) unstable; urgency=medium\n\n  * See changelog.gz in this directory for the changes.\n\n -- %s  %s\n",
		debianVersion(b.version), maintainer, b.time.Format(time.RFC1123Z))
	text := append([]file{{documentPath + "changelog.Debian", []byte(changes), 0o644}}, b.text...)
	for _, f := range text {
		if f.path == documentPath+"CHANGELOG.md" { // the manual links to this name, and Debian policy requires the other
			files, f.path = append(files, f), documentPath+"changelog"
		}
		// Policy requires that these are compressed. The manual is not, so that its links work.
		if strings.HasPrefix(f.path, manualPath) || strings.HasPrefix(f.path, documentPath+"changelog") {
			data, wrong := compressed(f.data)
			err = errors.Join(err, wrong)
			f.path, f.data = f.path+".gz", data
		}
		files = append(files, f)
	}
	return files, err
}

// writeTree writes files below a new directory, with their modes regardless of the umask.
func writeTree(tree string, files []file) error {
	for _, f := range files {
		path := filepath.Join(tree, filepath.FromSlash(f.path))
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, f.data, f.mode); err != nil {
			return err
		}
		if err := os.Chmod(path, f.mode); err != nil {
			return err
		}
	}
	return filepath.WalkDir(tree, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			err = os.Chmod(path, 0o755)
		}
		return err
	})
}
