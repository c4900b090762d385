package compat

import (
	"crypto/x509"
	"fmt"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestConfigurationFiles checks that released configuration files still load with the same meaning.
func TestConfigurationFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	vars := map[string]string{"DIR": dir, "CERT": certificate(t, dir), "HOST": "one"}
	writeSecret(t, dir)
	files, err := filepath.Glob("testdata/*.conf")
	if err != nil || len(files) < 2 {
		t.Fatalf("%d files, %v", len(files), err)
	}
	var now []string
	for _, file := range files {
		c, err := config.Load(file, config.Options{Getenv: func(name string) (string, bool) { v, ok := vars[name]; return v, ok }})
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		c.Warnings = nil // their wording may change
		flatten(filepath.Base(file), reflect.ValueOf(*c), func(line string) { now = append(now, strings.ReplaceAll(line, dir, "DIR")) })
		if c.Cluster != nil { // a host takes over only from a leader with the same digest
			now = append(now, filepath.Base(file)+" has the digest "+c.Digest())
		}
	}
	c, err := config.Default("", "", "", "")
	if err != nil {
		t.Fatal(err)
	}
	flatten("without a file", reflect.ValueOf(*c), func(line string) { now = append(now, line) })
	keep(t, "config", now)
}

// flatten writes each value that v holds in one line.
func flatten(path string, v reflect.Value, line func(string)) {
	if v.Type() == reflect.TypeFor[config.Pos]() {
		return
	}
	if v.Type() == reflect.TypeFor[autopack.Calendar]() { // its fields are free to change
		calendar, at := v.Interface().(autopack.Calendar), time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
		for i := 0; i < 4 && calendar.String() != ""; i++ {
			at = calendar.Next(at).UTC()
			line(fmt.Sprintf("%s includes %v", path, at))
		}
		line(fmt.Sprintf("%s = %q", path, calendar))
		return
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if v.IsNil() {
			line(path + " = nil")
			return
		}
		if v.Kind() == reflect.Interface {
			path += fmt.Sprintf("(%s)", v.Elem().Type())
		}
		flatten(path, v.Elem(), line)
	case reflect.Struct:
		for i := range v.NumField() {
			flatten(path+"."+v.Type().Field(i).Name, v.Field(i), line)
		}
	case reflect.Slice:
		for i := range v.Len() {
			flatten(fmt.Sprintf("%s[%d]", path, i), v.Index(i), line)
		}
		line(fmt.Sprintf("%s has %d", path, v.Len()))
	case reflect.String:
		line(fmt.Sprintf("%s = %q", path, v))
	default:
		line(fmt.Sprintf("%s = %v", path, v))
	}
}

// certificate writes a self-signed certificate and its key to one file.
func certificate(t *testing.T, dir string) (path string) {
	t.Helper()
	path = filepath.Join(dir, "certificate.pem")
	testutil.NewCertificate(t, x509.Certificate{
		DNSNames: []string{"b.example"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, nil).Write(t, path, path)
	return path
}
