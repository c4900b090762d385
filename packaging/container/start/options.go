package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// Variables for the settings that are off by default.
const (
	backupURL        = "ZEORAID_BACKUP_URL"
	backupKey        = "ZEORAID_BACKUP_KEY_FILE"
	restoreIfMissing = "ZEORAID_RESTORE_IF_MISSING"
	packSchedule     = "ZEORAID_PACK_SCHEDULE"
	packRetention    = "ZEORAID_PACK_RETENTION"
)

// adminSelector names the included file with the <admin> section. publishedAdmin is that for tokenVariable.
const (
	adminSelector  = "ZEORAID_INCLUDE_ADMIN"
	publishedAdmin = "admin-published.conf"
)

// selectAdmin gives a command the address and the token of the server. Without a token, the server itself gets
// no <admin>, so that it starts even if another container on the host's network has the default port.
func selectAdmin() error {
	if os.Getenv(tokenVariable) != "" {
		return os.Setenv(adminSelector, publishedAdmin)
	}
	return os.Setenv(adminSelector, "admin-local.conf")
}

// selectOptions chooses the files that the configuration at path includes. Its syntax has no conditions,
// and the root file system may be read-only.
func selectOptions(path string) error {
	if (os.Getenv(packSchedule) == "") != (os.Getenv(packRetention) == "") { // a pack cannot be undone, so there is no default
		return fmt.Errorf("set both %s and %s, such as \"sun 03:00\" and \"7d\", or neither", packSchedule, packRetention)
	}
	conf, _ := os.ReadFile(path) // the server reports an error
	if err := errors.Join(checkRestore(conf), checkKey(conf)); err != nil {
		return err
	}
	backup := "backup.conf"
	if os.Getenv(backupKey) != "" {
		backup = "backup-encrypted.conf"
	}
	for _, option := range []struct{ variable, selector, file string }{
		{backupURL, "ZEORAID_INCLUDE_BACKUP", backup},
		{packSchedule, "ZEORAID_INCLUDE_PACK", "pack.conf"},
		{tokenVariable, adminSelector, publishedAdmin},
	} {
		if os.Getenv(option.variable) == "" {
			option.file = "none.conf"
		} else if !bytes.Contains(conf, []byte(option.selector)) && !bytes.Contains(conf, []byte(option.variable)) {
			fmt.Fprintf(stderr(), "start: %s is set, but /%s has been replaced and does not use it\n", option.variable, confPath)
		}
		if err := os.Setenv(option.selector, option.file); err != nil {
			return err
		}
	}
	return nil
}

// checkKey refuses a backupKey that would have no effect, because the operator relies on the encryption.
func checkKey(conf []byte) error {
	switch {
	case os.Getenv(backupKey) == "" || bytes.Contains(conf, []byte(backupKey+")")):
	case !bytes.Contains(conf, []byte("ZEORAID_INCLUDE_BACKUP")):
		return fmt.Errorf("%s is set, but /%s has been replaced; add key-file $(%[1]s) to its <backup> section", backupKey, confPath)
	case os.Getenv(backupURL) == "":
		return fmt.Errorf("%s needs %s", backupKey, backupURL)
	}
	return nil
}

// checkRestore gives restoreIfMissing its default. It refuses a setting that would have no effect,
// because the server would then start empty after a loss.
func checkRestore(conf []byte) error {
	switch value := strings.ToLower(os.Getenv(restoreIfMissing)); {
	case slices.Contains([]string{"", "false", "no", "off"}, value):
		return os.Setenv(restoreIfMissing, "false")
	case bytes.Contains(conf, []byte("restore-if-missing")):
	case os.Getenv(backupURL) == "":
		return fmt.Errorf("%s needs %s", restoreIfMissing, backupURL)
	case !bytes.Contains(conf, []byte("ZEORAID_INCLUDE_BACKUP")):
		return fmt.Errorf("%s is set, but /%s has been replaced; add restore-if-missing to its <backup> section", restoreIfMissing, confPath)
	}
	return nil
}
