package main

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// ownLicence is the licence of this project.
const ownLicence = "Apache-2.0"

// library is a module that the binaries link, or Go's standard library.
type library struct {
	path, version string
	files         map[string][]byte // licences and notices, by their path in the module
	licences      []string          // SPDX identifiers, sorted
}

// libraries is sorted by path.
type libraries []*library

// linkedLibraries returns the libraries of the binaries. It fails for one whose licence it does not recognize.
func (b *build) linkedLibraries() (libraries, error) {
	const format = `{{if .Standard}}std	-	{{.Root}}	{{.Root}}{{else if not .Module.Main}}` +
		`{{.Module.Path}}	{{.Module.Version}}	{{.Module.Dir}}	{{.Dir}}{{end}}`
	goVersion, err := b.output(b.root, "go", "env", "GOVERSION")
	if err != nil {
		return nil, err
	}
	found := map[string]*library{}
	for _, arch := range b.architectures {
		list, err := outputOf(b.goCommand("linux-"+arch, "list", "-deps", "-f", format, "./cmd/zeoraid", "./packaging/container/start"))
		if err != nil {
			return nil, err
		}
		for _, line := range slices.Compact(strings.Split(strings.TrimSpace(list), "\n")) {
			f := strings.Split(line, "\t")
			if len(f) != 4 {
				continue
			}
			if found[f[0]] == nil {
				found[f[0]] = &library{path: f[0], version: f[1], files: map[string][]byte{}}
			}
			if err := found[f[0]].read(f[2], f[3]); err != nil {
				return nil, err
			}
		}
	}
	found["std"].version = strings.TrimSpace(goVersion)
	// Distributions remove the licence file from their Go installations. golang.org/x/sys has the same one.
	if sys := found["golang.org/x/sys"]; len(found["std"].files) == 0 && sys != nil {
		found["std"].files["LICENSE"] = sys.files["LICENSE"]
	}
	var all libraries
	for _, path := range slices.Sorted(maps.Keys(found)) {
		if err := found[path].identify(); err != nil {
			return nil, err
		}
		all = append(all, found[path])
	}
	return all, nil
}

// read adds the licences and notices from a package's directory up to the root of its module.
// Code that a module has copied from elsewhere has its own.
func (l *library) read(root, dir string) error {
	legal := regexp.MustCompile(`^(LICEN[CS]E|COPYING|NOTICE)`)
	for ; strings.HasPrefix(dir, root); dir = filepath.Dir(dir) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		for _, entry := range entries {
			if entry.IsDir() || !legal.MatchString(entry.Name()) {
				continue
			}
			path := filepath.Join(dir, entry.Name())
			if l.files[filepath.ToSlash(path[len(root)+1:])], err = os.ReadFile(path); err != nil {
				return err
			}
		}
	}
	return nil
}

// identify sets the library's licences.
func (l *library) identify() error {
	for name, text := range l.files {
		ids := licencesIn(string(text))
		if len(ids) == 0 && !strings.HasPrefix(filepath.Base(name), "NOTICE") {
			return fmt.Errorf("module %s: the licence in %s is not recognized; review it, and add it to licencesIn", l.path, name)
		}
		l.licences = append(l.licences, ids...)
	}
	if len(l.licences) == 0 {
		return fmt.Errorf("module %s has no licence file", l.path)
	}
	slices.Sort(l.licences)
	l.licences = slices.Compact(l.licences)
	return nil
}

// licencesIn returns the SPDX identifiers of the licences in text, which may hold several.
func licencesIn(text string) (ids []string) {
	text = strings.Join(strings.Fields(strings.ToLower(text)), " ")
	bsd, thirdClause := strings.Count(text, "redistribution and use in source and binary forms"), strings.Count(text, "endorse or promote")
	for id, present := range map[string]bool{
		"Apache-2.0":   regexp.MustCompile(`apache license,? version 2\.0`).MatchString(text),
		"BSD-2-Clause": bsd > thirdClause,
		"BSD-3-Clause": bsd > 0 && thirdClause > 0,
		"MIT":          strings.Contains(text, "permission is hereby granted, free of charge"),
		"MPL-2.0":      regexp.MustCompile(`mozilla public license,? version 2\.0`).MatchString(text),
	} {
		if present {
			ids = append(ids, id)
		}
	}
	return ids
}

// licences returns the licences of the binaries, sorted.
func (all libraries) licences() []string {
	ids := []string{ownLicence}
	for _, l := range all {
		ids = append(ids, l.licences...)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// expression returns the licences of the binaries as an SPDX expression.
func (all libraries) expression() string { return strings.Join(all.licences(), " AND ") }

// notices returns the contents of licencesOfDeps. MPL-2.0 requires saying how to get the source code.
func (all libraries) notices() []byte {
	text := []byte("zeoraid links these libraries unmodified. \"std\" is the standard library of Go. To get the source code of\n" +
		"another, under the licence given here, run: go mod download -json MODULE@VERSION\n\n")
	for _, l := range all {
		text = fmt.Appendf(text, "%s %s: %s\n", l.path, l.version, strings.Join(l.licences, " AND "))
	}
	for _, l := range all {
		for _, name := range slices.Sorted(maps.Keys(l.files)) {
			text = fmt.Appendf(text, "\n==== %s %s, %s\n\n%s\n", l.path, l.version, name, bytes.TrimSpace(l.files[name]))
		}
	}
	return text
}

// debianCopyright returns the paragraphs of Debian's copyright file for the libraries and the licences.
func (all libraries) debianCopyright() (text []byte) {
	holder := regexp.MustCompile(`(?m)^[ \t]*Copyright (?:\([cC]\) |© )?(\d{4}.*\S)`)
	for _, l := range all {
		var holders []string
		for _, data := range l.files {
			for _, m := range holder.FindAllSubmatch(data, -1) {
				holders = append(holders, string(m[1]))
			}
		}
		slices.Sort(holders)
		if len(holders) == 0 {
			holders = []string{"the authors of " + l.path}
		}
		text = fmt.Appendf(text, "\nFiles: vendor/%s/*\nCopyright: %s\nLicense: %s\n",
			l.path, strings.Join(slices.Compact(holders), "\n "), strings.Join(l.licences, " and "))
	}
	for _, id := range all.licences() {
		place := licencesOfDeps + ".gz in this directory"
		if id == "Apache-2.0" || id == "MPL-2.0" {
			place = "/usr/share/common-licenses/" + id
		}
		text = fmt.Appendf(text, "\nLicense: %s\n The full text is in %s.\n", id, place)
	}
	return text
}
