package main

import (
	"archive/tar"
	"bytes"
	"os"
	"path"
	"path/filepath"
)

// archive builds the tarball for systems without a package. It has one directory with the binary,
// the manual pages, the completion scripts and the licences.
func (b *build) archive(arch string) (string, error) {
	program, err := os.ReadFile(b.program("linux-"+arch, "zeoraid"))
	if err != nil {
		return "", err
	}
	licence, err := os.ReadFile(filepath.Join(b.root, "LICENSE"))
	if err != nil {
		return "", err
	}
	name := "zeoraid-" + archiveVersion(b.version) + "-linux-" + arch
	files := []file{{"zeoraid", program, 0o755}, {"LICENSE", licence, 0o644}}
	names := map[string]string{bashPath: "completion/zeoraid.bash", zshPath: "completion/_zeoraid", fishPath: "completion/zeoraid.fish",
		documentPath + licencesOfDeps: licencesOfDeps}
	for _, f := range b.text {
		if short, ok := names[f.path]; ok {
			files = append(files, file{short, f.data, f.mode})
		} else if page, err := filepath.Rel(manualPath, f.path); err == nil && path.Dir(page) != "." && page[0] != '.' {
			files = append(files, file{"man/" + path.Base(page), f.data, f.mode})
		}
	}
	for i := range files {
		files[i].path = name + "/" + files[i].path
	}
	return name + ".tar.gz", b.tar(name+".tar.gz", files)
}

// tar writes files to the named archive. A path that ends with a slash is a directory.
func (b *build) tar(name string, files []file) error {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, f := range sorted(files) {
		h := &tar.Header{
			Name:     f.path,
			Mode:     int64(f.mode),
			Size:     int64(len(f.data)),
			ModTime:  b.time,
			Format:   tar.FormatPAX,
			Typeflag: tar.TypeReg,
		}
		if f.path[len(f.path)-1] == '/' {
			h.Typeflag = tar.TypeDir
		}
		if err := w.WriteHeader(h); err != nil {
			return err
		}
		if _, err := w.Write(f.data); err != nil {
			return err
		}
	}
	if err := w.Close(); err != nil {
		return err
	}
	data, err := compressed(out.Bytes())
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(b.out, name), data, 0o666)
}
