package main

// This file has the JSON forms of backups and archives. They add times to the ranges that can be restored.

import (
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// jsonBackup is a backup of a running server.
type jsonBackup struct {
	Mirror string `json:"mirror"`
	admin.Backup
	FromTime    time.Time `json:"restorable_from_time,omitzero"`
	ThroughTime time.Time `json:"restorable_through_time,omitzero"`
}

func newJSONBackup(mirror string, b admin.Backup) jsonBackup {
	j := jsonBackup{Mirror: mirror, Backup: b}
	if b.RestorableThrough != 0 {
		j.FromTime = storage.TID(b.RestorableFrom).Time()
		j.ThroughTime = storage.TID(b.RestorableThrough).Time()
	}
	return j
}

// jsonStatus is the output of status and details.
type jsonStatus struct {
	*admin.Status
	Verdict string       `json:"verdict"` // the exit status as a word
	Mirrors []jsonMirror `json:"mirrors"`
}

type jsonMirror struct {
	admin.Mirror
	Warnings []raidstorage.Warning `json:"warnings"`
	Backups  []jsonBackup          `json:"backups,omitempty"`
}

func newJSONStatus(st *admin.Status) jsonStatus {
	verdicts := map[int]string{exitClean: "ok", exitRecovering: "warning", exitFindings: "critical", exitUnknown: "unknown"}
	j := jsonStatus{Status: st, Verdict: verdicts[healthStatus(st)], Mirrors: []jsonMirror{}}
	for _, m := range st.Mirrors {
		mirror := jsonMirror{Mirror: m, Warnings: append([]raidstorage.Warning{}, m.Warnings...)}
		for _, b := range m.Backups {
			mirror.Backups = append(mirror.Backups, newJSONBackup(m.Name, b))
		}
		j.Mirrors = append(j.Mirrors, mirror)
	}
	return j
}

type jsonTimeline struct {
	archive.Timeline
	Ranges []jsonRange `json:"ranges"`
}

type jsonRange struct {
	archive.Range
	FromTime    time.Time `json:"from_time"`
	ThroughTime time.Time `json:"through_time"`
}

func newJSONTimelines(timelines []archive.Timeline) hexIDs {
	all := []jsonTimeline{}
	for _, t := range timelines {
		ranges := []jsonRange{}
		for _, r := range t.Ranges {
			ranges = append(ranges, jsonRange{r, r.From.Time(), r.Through.Time()})
		}
		all = append(all, jsonTimeline{t, ranges})
	}
	return hexIDs{all}
}

// jsonVerified is the report of backup verify.
type jsonVerified struct {
	archive.VerifyReport
	Hint string `json:"hint,omitempty"`
}
