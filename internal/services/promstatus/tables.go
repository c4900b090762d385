package promstatus

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// This file defines the metrics that have one value for each mirror, backend, resync or backup.

func mirrorMetrics(desc describer) []Metric[raidstorage.Status] {
	typed := func(kind prometheus.ValueType, name, help string, value func(raidstorage.Status) (float64, bool)) Metric[raidstorage.Status] {
		return Metric[raidstorage.Status]{desc("zeoraid_mirror_"+name, help), kind, value}
	}
	def := func(name, help string, value func(raidstorage.Status) (float64, bool)) Metric[raidstorage.Status] {
		return typed(prometheus.GaugeValue, name, help, value)
	}
	catchUp := func(name, help string, value func(raidstorage.CatchUpStatus) float64) Metric[raidstorage.Status] {
		return typed(prometheus.CounterValue, "catch_up_"+name, help, func(s raidstorage.Status) (float64, bool) {
			return value(s.CatchUp), true
		})
	}
	scrub := func(kind prometheus.ValueType, name, help string, value func(*raidstorage.ScrubStatus) float64) Metric[raidstorage.Status] {
		return typed(kind, "scrub_"+name, help, func(s raidstorage.Status) (float64, bool) {
			if s.Scrub == nil {
				return 0, false
			}
			return value(s.Scrub), true
		})
	}
	return []Metric[raidstorage.Status]{
		scrub(prometheus.GaugeValue, "running", "1 while a scrub (background verification) is running.",
			func(s *raidstorage.ScrubStatus) float64 { return Bool(s.Running != nil) }),
		scrub(prometheus.CounterValue, "runs_total", "Completed scrubs.",
			func(s *raidstorage.ScrubStatus) float64 { return float64(s.Runs) }),
		scrub(prometheus.CounterValue, "bytes_total", "Bytes read by scrubs, counted for one backend.",
			func(s *raidstorage.ScrubStatus) float64 { return float64(s.Bytes) }),
		scrub(prometheus.CounterValue, "findings_total", "Differences found by scrubs.",
			func(s *raidstorage.ScrubStatus) float64 { return float64(s.Findings) }),
		scrub(prometheus.CounterValue, "repaired_total", "Differences repaired by scrubs.",
			func(s *raidstorage.ScrubStatus) float64 { return float64(s.Repaired) }),
		typed(prometheus.GaugeValue, "scrub_last_end_timestamp_seconds", "Unix time at which the last scrub ended.", func(s raidstorage.Status) (float64, bool) {
			if s.Scrub == nil || s.Scrub.Last == nil {
				return 0, false
			}
			return UnixSeconds(s.Scrub.Last.Ended), true
		}),
		def("backends", "Number of backends, excluding asynchronous backends and spares.", func(s raidstorage.Status) (float64, bool) {
			n := 0
			for _, b := range s.Backends {
				if b.Role == storage.RoleFull {
					n++
				}
			}
			return float64(n), true
		}),
		def("backends_in_sync", "Number of in-sync backends, which hold every acknowledged transaction.", func(s raidstorage.Status) (float64, bool) {
			n := 0
			for _, b := range s.Backends {
				if b.State == raidstorage.StateInSync {
					n++
				}
			}
			return float64(n), true
		}),
		def("warnings", "Number of active warnings; zeoraid_warning lists them.", func(s raidstorage.Status) (float64, bool) {
			return float64(len(s.Warnings)), true
		}),
		def("write_quorum", "Minimum number of backends that must store a commit.", func(s raidstorage.Status) (float64, bool) {
			return float64(s.WriteQuorum), true
		}),
		def("membership_epoch", "Number of changes to the membership record.", func(s raidstorage.Status) (float64, bool) {
			return float64(s.Membership.Epoch), true
		}),
		def("membership_changed_timestamp_seconds", "Unix time of the last change to the membership record.", func(s raidstorage.Status) (float64, bool) {
			return UnixSeconds(s.Membership.Time), !s.Membership.Time.IsZero()
		}),
		def("last_transaction_timestamp_seconds", "Unix time encoded in the tid of the last acknowledged transaction.", func(s raidstorage.Status) (float64, bool) {
			return UnixSeconds(s.LastTID.Time()), s.LastTID != 0
		}),
		def("packing", "1 while a pack is running or waiting to start.", func(s raidstorage.Status) (float64, bool) {
			return Bool(s.Pack != nil), true
		}),
		def("catch_up_waiting", "Commits currently delayed to let a resync catch up.", func(s raidstorage.Status) (float64, bool) {
			return float64(s.CatchUp.Waiting), true
		}),
		catchUp("delayed_total", "Commits that were delayed to let a resync catch up.",
			func(c raidstorage.CatchUpStatus) float64 { return float64(c.Delayed) }),
		catchUp("expired_total", "Commits that were delayed for the maximum time to let a resync catch up.",
			func(c raidstorage.CatchUpStatus) float64 { return float64(c.Expired) }),
		catchUp("delay_seconds_total", "Total time for which commits were delayed to let a resync catch up.",
			func(c raidstorage.CatchUpStatus) float64 { return c.Delay.Seconds() }),
	}
}

func backendMetrics(desc describer) []Metric[raidstorage.BackendStatus] {
	def := func(kind prometheus.ValueType, name, help string, value func(raidstorage.BackendStatus) (float64, bool)) Metric[raidstorage.BackendStatus] {
		return Metric[raidstorage.BackendStatus]{desc("zeoraid_backend_"+name, help, "backend"), kind, value}
	}
	counter := func(name, help string, value func(raidstorage.Counters) int64) Metric[raidstorage.BackendStatus] {
		return def(prometheus.CounterValue, name, help, func(b raidstorage.BackendStatus) (float64, bool) {
			return float64(value(b.Counters)), true
		})
	}
	return []Metric[raidstorage.BackendStatus]{
		def(prometheus.GaugeValue, "state_since_timestamp_seconds", "Unix time at which the backend entered its current state.", func(b raidstorage.BackendStatus) (float64, bool) {
			return UnixSeconds(b.Since), !b.Since.IsZero()
		}),
		def(prometheus.GaugeValue, "may_be_lost", "1 if the backend has a fault but stays in service because it is the last in-sync backend.", func(b raidstorage.BackendStatus) (float64, bool) {
			return Bool(b.MayBeLost()), true
		}),
		def(prometheus.GaugeValue, "last_transaction_timestamp_seconds", "Unix time of the last transaction that the backend is known to hold.", func(b raidstorage.BackendStatus) (float64, bool) {
			return UnixSeconds(b.LastTID.Time()), b.LastTID != 0
		}),
		def(prometheus.GaugeValue, "lag_transactions", "Transactions by which a failed, resyncing or asynchronous backend is behind the mirror; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			return float64(b.LagTransactions), b.LagTransactions >= 0
		}),
		def(prometheus.GaugeValue, "lag_bytes", "Approximate number of bytes by which an asynchronous backend is behind the mirror; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			return float64(b.LagBytes), b.LagBytes >= 0
		}),
		def(prometheus.GaugeValue, "lag_seconds", "Time between the last transaction of the backend and that of the mirror; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			return b.Lag.Seconds(), b.LastTID != 0 || b.LagTransactions == 0
		}),
		def(prometheus.GaugeValue, "latency_seconds", "Smoothed latency of recent reads; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			return b.Latency.Seconds(), b.Latency > 0
		}),
		def(prometheus.GaugeValue, "checked_ratio", "Fraction of the data file whose reads are checked; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			if b.Checked == nil {
				return 0, false
			}
			return *b.Checked, true
		}),
		counter("checksum_errors_total", "Checksum mismatches and read errors of the disk.",
			func(c raidstorage.Counters) int64 { return c.ChecksumErrors }),
		counter("loads_total", "Reads that the backend served.", func(c raidstorage.Counters) int64 { return c.Loads }),
		counter("load_errors_total", "Reads that failed.", func(c raidstorage.Counters) int64 { return c.LoadErrors }),
		counter("commits_total", "Transactions that the backend finished.", func(c raidstorage.Counters) int64 { return c.Commits }),
		counter("repairs_total", "Records, blocks and blobs that were repaired.", func(c raidstorage.Counters) int64 { return c.Repairs }),
		counter("faults_total", "Faults that marked the backend as suspect.", func(c raidstorage.Counters) int64 { return c.Faults }),
	}
}

func recoveryMetrics(desc describer) []Metric[*raidstorage.RecoveryProgress] {
	type progress = *raidstorage.RecoveryProgress
	def := func(name, help string, value func(progress) (float64, bool)) Metric[progress] {
		return Metric[progress]{desc("zeoraid_recovery_"+name, help, "backend"), prometheus.GaugeValue, value}
	}
	return []Metric[progress]{
		def("started_timestamp_seconds", "Unix time at which the current resync started.", func(p progress) (float64, bool) {
			return UnixSeconds(p.Started), true
		}),
		def("transactions", "Transactions copied by the current resync.", func(p progress) (float64, bool) {
			return float64(p.Transactions), true
		}),
		def("transactions_to_do", "Transactions that the current resync still has to copy; absent if unknown.", func(p progress) (float64, bool) {
			return float64(p.TransactionsToDo), p.TransactionsToDo >= 0
		}),
		def("bytes", "Bytes copied by the current resync.", func(p progress) (float64, bool) { return float64(p.Bytes), true }),
		def("bytes_to_do", "Bytes that the current resync still has to copy; absent if unknown.", func(p progress) (float64, bool) {
			return float64(p.BytesToDo), p.BytesToDo >= 0
		}),
		def("bytes_per_second", "Average throughput of the current resync.", func(p progress) (float64, bool) { return p.Rate, true }),
		def("left_seconds", "Estimated time until the current resync completes; absent if unknown.", func(p progress) (float64, bool) {
			return p.Left.Seconds(), p.Left > 0
		}),
	}
}

func backupMetrics(desc describer) []Metric[Backup] {
	def := func(kind prometheus.ValueType, name, help string, value func(Backup) (float64, bool)) Metric[Backup] {
		return Metric[Backup]{desc("zeoraid_backup_"+name, help, "backup"), kind, value}
	}
	const gauge = prometheus.GaugeValue
	return []Metric[Backup]{
		def(gauge, "failing", "1 while the archiver cannot open, write or read.", func(b Backup) (float64, bool) {
			return Bool(b.Failing), true
		}),
		def(gauge, "lag_seconds", "Time for which the oldest commit that is not archived has been waiting; 0 if there is none.", func(b Backup) (float64, bool) {
			return b.Lag.Seconds(), true
		}),
		def(gauge, "restorable_from_timestamp_seconds", "Unix time of the first transaction in the restorable range; absent if there is none.", func(b Backup) (float64, bool) {
			return UnixSeconds(b.RestorableFrom.Time()), b.RestorableFrom != 0
		}),
		def(gauge, "restorable_through_timestamp_seconds", "Unix time of the last transaction in the restorable range; absent if there is none.", func(b Backup) (float64, bool) {
			return UnixSeconds(b.RestorableThrough.Time()), b.RestorableThrough != 0
		}),
		def(gauge, "verified_timestamp_seconds", "Unix time of the last verified restore; absent if there was none.", func(b Backup) (float64, bool) {
			return UnixSeconds(b.Verified), !b.Verified.IsZero()
		}),
		def(prometheus.CounterValue, "uploaded_bytes_total", "Bytes written to the archive.", func(b Backup) (float64, bool) {
			return float64(b.UploadedBytes), true
		}),
	}
}
