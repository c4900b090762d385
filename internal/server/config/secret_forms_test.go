package config_test

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/config"
)

// savedForms returns text as editors, shells and web pages save it.
func savedForms(text string) map[string]string {
	windows := strings.ReplaceAll(text, "\n", "\r\n")
	wide := func(order binary.ByteOrder, text string) string {
		data, _ := binary.Append(nil, order, utf16.Encode([]rune(text)))
		return string(data)
	}
	return map[string]string{
		"CRLF":                 windows,
		"CR":                   strings.ReplaceAll(text, "\n", "\r"),
		"no last line end":     strings.TrimSuffix(text, "\n"),
		"UTF-8 with a mark":    "\ufeff" + windows,
		"UTF-16LE with a mark": wide(binary.LittleEndian, "\ufeff"+windows),
		"UTF-16BE with a mark": wide(binary.BigEndian, "\ufeff"+windows),
		"UTF-16LE":             wide(binary.LittleEndian, windows),
		"UTF-16BE":             wide(binary.BigEndian, windows),
		"spaces":               "\n  " + strings.ReplaceAll(text, "\n", " \n\t"),
		"spaces of a web page": "\u00a0" + strings.ReplaceAll(text, "\n", "\u200b\n\u00a0"),
	}
}

func saveSecret(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// checkBackup returns the errors and warnings of a configuration with the given backup keys.
func checkBackup(t *testing.T, keys string) string {
	t.Helper()
	r, err := config.Check(saveSecret(t, t.TempDir(), "zeo.conf", "<zeo>\naddress 127.0.0.1:8100\n</zeo>\n<raidstorage 1>\n"+
		"<mappingstorage a/>\n<mappingstorage b/>\n<backup x>\n"+keys+"\n</backup>\n</raidstorage>\n"), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var all string
	for _, f := range append(r.Errors, r.Warnings...) {
		all += f.Message + "\n"
	}
	return all
}

// encryptedArchive returns the directory and the key of a new archive.
func encryptedArchive(t *testing.T) (dir, key string) {
	t.Helper()
	dir = t.TempDir()
	text, _, err := archive.GenerateKey()
	if err == nil {
		_, err = archive.Init(t.Context(), archive.Dir(dir), archive.Options{Key: text})
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir, string(text)
}

const (
	s3Backup      = "url s3://bucket/site?endpoint=http://127.0.0.1:1"
	s3Credentials = "[default]\naws_access_key_id = id\naws_secret_access_key = hush\n"
)

func TestSecretFilesAreAcceptedAsEditorsSaveThem(t *testing.T) {
	t.Setenv("AWS_PROFILE", "")
	dir := t.TempDir()
	location, key := encryptedArchive(t)
	certificate, err := os.ReadFile(newAuthority(t, dir, "ca").sign(t, dir, "own"))
	if err != nil {
		t.Fatal(err)
	}
	const word = "0123456789abcdef"
	for form := range savedForms("") {
		save := func(name, text string) string { return saveSecret(t, dir, name, savedForms(text)[form]) }
		if _, err := archive.Open(t.Context(), archive.Dir(location), archive.Options{Key: []byte(savedForms(key)[form])}); err != nil {
			t.Errorf("key, %s: %v", form, err)
		}
		if got := checkBackup(t, s3Backup+"\nkey-file "+save("key", key)+"\ncredentials-file "+save("credentials", s3Credentials)); got != "" {
			t.Errorf("backup, %s: %s", form, got)
		}
		if got, err := config.ReadToken(save("token", word+"\n")); got != word {
			t.Errorf("token, %s: %q, %v", form, got, err)
		}
		if got, err := config.ReadPassword(save("password", "pässword\n")); got != "pässword" && !strings.HasPrefix(form, "spaces") {
			t.Errorf("password, %s: %q, %v", form, got, err)
		}
		text := fmt.Sprintf("<zeo>\naddress 127.0.0.1:8100\n<ssl>\ncertificate %s\nauthenticate %[1]s\n</ssl>\n</zeo>\n<mappingstorage 1/>\n", save("pem", string(certificate)))
		if _, err := config.Load(saveSecret(t, dir, "zeo.conf", text), config.Options{}); err != nil {
			t.Errorf("certificate, %s: %v", form, err)
		}
	}
	if got, err := config.ReadPassword(saveSecret(t, dir, "password", " a b \n")); got != " a b " {
		t.Errorf("a password has lost its spaces: %q, %v", got, err)
	}
}

func TestCheckReportsKeysAndCredentialsThatCannotWork(t *testing.T) {
	t.Setenv("AWS_PROFILE", "")
	location, key := encryptedArchive(t)
	_, otherKey := encryptedArchive(t)
	comment, secret, _ := strings.Cut(key, "\n")
	keyFile, inURL := "url "+location+"\nkey-file FILE", s3Backup+"&credentials-file=FILE"
	for _, c := range []struct{ keys, file, want string }{
		{keyFile, key, ""},
		{keyFile, otherKey, "wrong key"},
		{keyFile, " \r\n", "holds no secret key"},
		{keyFile, key[:len(key)-5], "line 2 is incomplete or mistyped"},
		{keyFile, comment + " " + secret, "inside a comment"},
		{keyFile, strings.TrimPrefix(comment, "# public key: "), "line 1 holds a public key"},
		{keyFile, "-----BEGIN AGE ENCRYPTED FILE-----\n", "it is encrypted"},
		{s3Backup + "\nkey-file FILE", "hush", "line 1 is neither a secret key nor a comment"},
		{"url " + location, "", "no key was given"},
		{s3Backup, "", ""},
		{inURL, s3Credentials, ""},
		{inURL + "-missing", "", "no such file"},
		{inURL + "&profile=other", s3Credentials, "needs a section [other]"},
		{s3Backup + "\ncredentials-file FILE", "id:hush", "needs a section"},
		{inURL, strings.Replace(s3Credentials, "= id", `= "id"`, 1), "quotes or a comment"},
		{s3Backup + "\naccess-key-id 'id'\nsecret-access-key 'hush'", "", "quotes or a comment"},
	} {
		keys := strings.Replace(c.keys, "FILE", saveSecret(t, t.TempDir(), "secret", c.file), 1)
		got := checkBackup(t, keys)
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") || strings.Contains(got, "hush") || strings.Contains(got, secret[:25]) {
			t.Errorf("%q: got %q, want %q without the secret", c.keys, got, c.want)
		}
	}
}
