package config

// A server keeps using the files that it has started with, even if its configuration file now names others, or
// cannot be read.

import (
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
)

// DescribeFiles adds the files that a server with c uses to v.
func (c *Config) DescribeFiles(v *readiness.Server) {
	own := checker{builder: &builder{config: c}, report: &Report{root: new(node)}}
	own.eachTLS(func(_ Pos, t *TLS) {
		if unused := t == c.Admin.TLS && c.Admin.Address == nil; !unused {
			v.TLS = append(v.TLS, t.paths())
		}
	})
	for _, m := range Mirrors(c.Storages) {
		if m.OnEvent != "" && !own.neverLeads() {
			v.Programs = append(v.Programs, m.OnEvent)
		}
	}
}

func (t *TLS) paths() readiness.TLSFiles {
	return readiness.TLSFiles{Certificate: t.Certificate, Key: t.Key, CA: t.Authenticate}
}

// certificateInUse checks files that the configuration file does not name.
func (c checker) certificateInUse(f readiness.TLSFiles) {
	report := func(pos Pos, err error) {
		if err != nil {
			c.risk(pos, fmt.Errorf("in the running server, %w; other files take effect only with a restart", err))
		}
	}
	if slices.ContainsFunc([]string{f.Certificate, f.Key, f.CA}, fileproc.IsDescriptor) { // only the server has it
		f.Certificate, f.CA = unlessDescriptor(f.Certificate), unlessDescriptor(f.CA)
	} else if _, err := loadCredentials(f.Certificate, f.Key, f.CA); err != nil {
		report(Pos{}, fmt.Errorf("the TLS files cannot be read again, so no renewal takes effect: %w", err))
		return
	}
	c.validity(report, Pos{}, f)
}

func unlessDescriptor(path string) string {
	if fileproc.IsDescriptor(path) {
		return ""
	}
	return path
}

// validity checks the dates and the issuer of a certificate.
func (c checker) validity(report reporter, pos Pos, f readiness.TLSFiles) {
	files := readiness.ReadCredentials(f.Certificate, f.CA)
	report(pos, files.CheckDates(time.Now()))
	// The two ends may have different CAs, so only a change suggests a wrong file.
	if pair := f.Certificate + "\n" + f.CA; files.Trusted() {
		c.watch.Trusted[pair] = true
	} else if c.watch.Trusted[pair] {
		report(pos, fmt.Errorf("%s no longer has the issuer of %s, so new connections may fail; correct the files, or restart the server if that is intended",
			quote(f.CA), quote(f.Certificate)))
	}
}

// programsInUse checks the on-event programs that the configuration file does not name.
func (c checker) programsInUse() {
	if c.report.Config == nil { // its faults may be about the same program
		return
	}
	paths := slices.Clone(c.watch.Server.Programs)
	for _, m := range Mirrors(c.config.Storages) {
		paths = slices.DeleteFunc(paths, func(path string) bool { return path == m.OnEvent })
	}
	for _, path := range paths {
		c.key(c.risk, Pos{}, "on-event of the running server", c.unlessHung(path, func(path string) error {
			_, err := c.l.parseProgram(path)
			return err
		}))
	}
}
