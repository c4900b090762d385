package config_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

func TestDollarSignDoesNotRevealASecret(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"secret-access-key ab$hunter2":                       `write "$$"`,
		"secret-access-key $hunter2":                         `write "$$"`,
		"secret-access-key a${hunter2":                       `write "$$"`,
		"secret-access-key a$(hunter2)":                      `write "$$"`,
		"endpoint https://user:a$hunter2@127.0.0.1":          `write "$$"`,
		"%define s3_secret a$hunter2":                        `write "$$"`,
		"%define s3_secret hunter2\n%define s3_secret other": "already defined",
		"secret-access-key $(S3_KEY)":                        "$(S3_KEY)",
		"region eu-$zone":                                    "$zone",
	} {
		text := "<raidstorage 1>\n<mappingstorage a/>\n<backup b>\nurl s3://bucket\n" + line + "\n</backup>\n</raidstorage>\n"
		_, err := config.Load(configtest.Write(t, map[string]string{"zeo.conf": text}), configtest.Env(nil))
		if err == nil || strings.Contains(err.Error(), "hunter") || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error = %v, want %q and no part of the secret", line, err, want)
		}
	}
}
