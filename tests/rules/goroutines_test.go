package rules

import (
	"go/ast"
	"slices"
	"strings"
	"testing"
)

// starters lists the functions that start goroutines, except in tests, the conformance suite and
// examples. The comment on each entry names the function that waits for the goroutine.
func starters() []string {
	return []string{
		"raidstorage.go start",                          // Mirror.run: Close waits
		"tests/mutation/main.go run",                    // waits itself
		"tests/mutation/suite.go prepareSuite",          // waits itself
		"raidstorage.go close",                          // waits itself
		"internal/mirror/packcheck/before.go EqualSums", // waits itself
		"pack_staged.go prepareTogether",                // waits itself
		"pack_staged.go switchAll",                      // waits itself
		"internal/state/statedir/statedir.go withLock",  // Dir.Close waits
		"startup.go begin",                              // open waits
		"startup.go bootstrap",                          // waits itself
		"startup_followers.go inspectFollowers",         // waits itself
		"startup_select.go inspect",                     // waits itself

		"internal/mirror/guard/abandon.go abandonable", // the caller waits, or else Replica.Close
		"internal/mirror/guard/iterate.go pulled",      // the caller waits, or else Replica.Close

		"admin/conflict_paths.go startPathSearch",                           // Server.Shutdown waits
		"admin/jobs.go startJob",                                            // Server.Shutdown waits
		"admin/page_history.go startHistory",                                // Server.Shutdown waits
		"admin/page_history.go startRecording",                              // Server.Shutdown waits
		"admin/reload.go reload",                                            // waits itself
		"admin/reload.go runReload",                                         // waits itself
		"admin/page_hosts.go startCount",                                    // Server.Shutdown waits
		"archive/s3/limit.go wait",                                          // waits itself
		"cmd/zeoraid/check_sites.go sampleStorages",                         // waits itself
		"cmd/zeoraid/check_sites.go open",                                   // waits itself
		"cmd/zeoraid/proxy.go proxy",                                        // waits itself
		"cmd/zeoraid/main.go main",                                          // waits itself
		"cmd/zeoraid/internal/show/pipeline.go start",                       // close waits
		"cmd/zeoraid/internal/show/pipeline.go loadEarlier",                 // waits itself
		"cmd/zeoraid/internal/subtree/walk.go loadAll",                      // waits itself
		"cmd/zeoraid/internal/daemon/watchdog.go RunWatchdog",               // the process ends
		"cmd/zeoraid/internal/daemon/signals.go handleSignals",              // stop waits
		"cmd/zeoraid/internal/daemon/standalone.go watchMirrors",            // stopWatching waits
		"cmd/zeoraid/internal/daemon/loss_hints.go offerBackups",            // waits itself
		"cmd/zeoraid/internal/daemon/databases.go set",                      // a later set waits
		"cmd/zeoraid/internal/daemon/databases_standalone.go inServeLoop",   // waits itself
		"cmd/zeoraid/internal/daemon/standalone.go serve",                   // waits itself
		"cmd/zeoraid/internal/daemon/starting.go serveStartup",              // stop waits
		"cmd/zeoraid/internal/daemon/service.go goServe",                    // the owner of the group waits
		"cmd/zeoraid/internal/daemon/service.go shutdown",                   // waits itself
		"cmd/zeoraid/internal/daemon/host.go serve",                         // waits itself
		"cmd/zeoraid/internal/daemon/leader.go run",                         // waits itself
		"cmd/zeoraid/internal/daemon/hung.go dropHungBackends",              // waits itself
		"cmd/zeoraid/internal/daemon/systemd.go extendStartup",              // done waits
		"cmd/zeoraid/internal/daemon/member.go openElection",                // stop waits
		"cmd/zeoraid/internal/daemon/restore.go restoreMissing",             // waits itself
		"cmd/zeoraid/internal/daemon/restore.go keepAlive",                  // stop waits
		"cmd/zeoraid/internal/daemon/inventory.go takeInventory",            // waits itself
		"cmd/zeoraid/internal/daemon/inventory.go examineBackends",          // waits itself
		"internal/base/deadline/deadline.go Abandoning",                     // deadline.Call waits, unless a disk hangs
		"internal/disk/fileproc/process.go start",                           // Process.Close waits, unless a disk hangs
		"internal/disk/fileproc/serve.go Serve",                             // the process ends
		"cmd/zeoraid/internal/daemon/loss_check.go checkLoss",               // waits itself
		"cmd/zeoraid/internal/daemon/loss_check.go examineInventories",      // waits itself
		"cmd/zeoraid/internal/daemon/admission.go askHosts",                 // waits itself
		"cmd/zeoraid/internal/daemon/decision_halt.go noteHalt",             // closed waits
		"cmd/zeoraid/internal/daemon/decision_host.go read",                 // waits itself
		"cmd/zeoraid/internal/daemon/decision_standalone.go restoreMirrors", // waits itself
		"cmd/zeoraid/internal/daemon/decision_site.go cut",                  // waits itself
		"cmd/zeoraid/internal/daemon/decisions.go watchStandalone",          // stop waits
		"cmd/zeoraid/internal/daemon/standalone.go openStandalone",          // waits itself
		"cmd/zeoraid/internal/restore/hosts.go askHosts",                    // waits itself
		"cmd/zeoraid/internal/restore/run.go askOwners",                     // waits itself
		"cmd/zeoraid/internal/daemon/peers.go putToOthers",                  // waits itself
		"cmd/zeoraid/internal/daemon/peers.go serveWhile",                   // the returned function waits
		"archive/archiver.go run",                                           // waits itself
		"cmd/zeoraid/internal/member/supervisor.go runOnce",                 // waits itself
		"cmd/zeoraid/internal/member/process.go run",                        // the process ends
		"cmd/zeoraid/internal/member/process.go serve",                      // the process ends
		"cmd/zeoraid/internal/member/process.go look",                       // waits itself
		"cmd/zeoraid/internal/member/etcd.go serveAPI",                      // the process ends
		"internal/server/process/running/tempdir.go LockTempDirs",           // waits itself
		"internal/server/process/running/start.go openStorages",             // waits itself
		"internal/server/process/running/open.go closeConcurrently",         // waits itself
		"archive/archiver.go follow",                                        // waits itself
		"cmd/zeoraid/internal/transfer/pipeline.go startPipeline",           // pipeline.close waits
		"archive/precheck.go loadEnds",                                      // waits itself
		"archive/parts.go add",                                              // writeParts waits
		"archive/blob_fetcher.go advance",                                   // blobFetcher.close waits
		"archive/copier.go startBlob",                                       // copier.close waits
		"archive/objects.go parallel",                                       // waits itself
		"archive/point.go readAhead",                                        // waits itself
		"internal/mirror/autopack/autopack.go New",                          // Scheduler.Close waits
		"storage/tx_blob.go openKeptBlobs",                                  // waits itself
		"internal/base/background/background.go Go",                         // stop waits
		"internal/base/background/any.go Any",                               // waits itself
		"internal/zeo/gateway/gateway.go startFollowing",                    // stopFollowing waits
		"internal/zeo/gateway/service.go spawn",                             // service.close waits
		"internal/zeo/gateway/service.go follow",                            // waits itself
		"internal/zeo/gateway/change.go begin",                              // service.follow or RunProxy waits
		"internal/zeo/gateway/renew.go followAndInstall",                    // waits itself
		"internal/zeo/gateway/follow.go findLeader",                         // waits itself
		"internal/zeo/gateway/proxy.go RunProxy",                            // waits itself
		"internal/zeo/gateway/link.go run",                                  // waits itself
		"internal/zeo/gateway/admit.go awaitReceipts",                       // waits itself
		"internal/zeo/gateway/service.go sendLastReports",                   // waits itself
		"internal/hosts/cluster/runner.go Run",                              // waits itself
		"internal/hosts/cluster/tenure.go lead",                             // waits itself
		"internal/hosts/cluster/lease.go checkLiveness",                     // lead waits
		"internal/hosts/cluster/lease.go next",                              // lead waits
		"internal/hosts/cluster/lease.go confirmTerm",                       // lead waits
		"internal/hosts/remote/append.go begin",                             // Flush or client.Close waits
		"internal/hosts/remote/append_host.go beginAppend",                  // the function that it returns waits
		"internal/hosts/remote/exporter.go openLocked",                      // Exporter.Close waits
		"internal/hosts/remote/reserve.go Reserve",                          // waits itself
		"internal/hosts/remote/server.go Shutdown",                          // waits itself
		"internal/hosts/remote/server.go admit",                             // Server.Close waits
		"internal/hosts/remote/server.go grant",                             // waits itself
		"internal/hosts/remote/server.go watchDisconnect",                   // stop waits
		"internal/hosts/remote/server_calls.go serve",                       // Server.Close or client.Close waits
		"internal/hosts/remote/peers_host.go deliverLocked",                 // Exporter.Close waits
		"internal/hosts/remote/peers.go providePeers",                       // client.Close waits
		"internal/hosts/remote/peers.go keepSpare",                          // client.Close waits
		"internal/hosts/remote/sums.go Loaded",                              // client.Close waits
		"internal/hosts/remote/server_calls.go handle",                      // waits itself
		"internal/hosts/remote/stream.go start",                             // client.Close waits
		"internal/hosts/remote/session.go revoke",                           // Exporter.Close waits
		"internal/hosts/etcd/health.go Warning",                             // waits itself
		"internal/hosts/etcd/client.go race",                                // waits itself
		"internal/setup/hostaddr/hostaddr.go Dial",                          // waits itself
		"cmd/zeoraid/internal/daemon/names.go resolveNames",                 // stop waits
		"cmd/zeoraid/internal/daemon/links.go probeLinks",                   // waits itself
		"cmd/zeoraid/internal/daemon/successor_faults.go checkExports",      // waits itself
		"cmd/zeoraid/internal/member/maintain.go checkPeerPorts",            // waits itself
		"cmd/zeoraid/internal/member/network.go newResolver",                // ends with the query
		"cmd/zeoraid/internal/member/raft_leader.go nearestVoter",           // waits itself
		"internal/hosts/etcd/health.go check",                               // waits itself
		"door/cache.go untilBetter",                                         // waits itself
		"door/door.go Serve",                                                // waits itself
		"door/door.go accept",                                               // Serve waits
		"door/leader.go trackLeader",                                        // waits itself
		"door/leader.go findLeader",                                         // waits itself
		"door/cache.go examine",                                             // waits itself
		"door/read_only.go refusesWriters",                                  // waits itself
		"door/monitor.go pingAll",                                           // waits itself
		"door/monitor.go pingStorage",                                       // waits itself
		"door/relay.go relay",                                               // waits itself
		"door/relay.go readEarlyInput",                                      // earlyInput.stop waits
		"internal/server/process/running/blob_dir.go recordNewBlobDirs",     // waits itself
		"internal/mirror/backups/set.go Start",                              // Set.Close waits
		"internal/mirror/backups/set.go startRunnersLocked",                 // Set.Close waits, unless a disk hangs
		"internal/mirror/backups/set.go watchClaims",                        // waits itself
		"internal/inspect/past/together.go RewindAll",                       // waits itself
		"internal/mirror/backups/set.go runWithKey",                         // waits itself
		"internal/server/process/running/term.go MirrorStands",              // waits itself
		"internal/state/migrate/referrers.go StartCopier",                   // Close waits
		"internal/state/migrate/copy.go NewCopyingStore",                    // Close waits
		"internal/server/process/running/temporary.go openTemporary",        // selfPacking.Close waits
		"internal/server/process/config/listen.go mergeListeners",           // mergedListener.Close waits
		"internal/testkit/configtest/open.go Serve",                         // its cleanup waits
		"cmd/zeoraid/internal/daemon/exports.go withdrawLocked",             // closeExports waits
		"admin/growth_log.go Sync",                                          // it ends when the disk answers
		"cmd/zeoraid/internal/staging/space.go copy",                        // waits itself
		"cmd/zeoraid/internal/staging/blobs.go Find",                        // waits itself
		"internal/disk/rescue/rescue.go start",                              // Group.Wait waits, unless a disk hangs
		"internal/mirror/compare/survey.go Scan",                            // waits itself
		"internal/mirror/verify/digests.go fillDigests",                     // waits itself
		"internal/mirror/verify/digests.go readDigests",                     // waits itself
		"internal/mirror/verify/read.go advanceAll",                         // waits itself
		"internal/mirror/verify/sums.go adopt",                              // waits itself
		"filestorage/inventory_blobs.go start",                              // complete waits
		"internal/mirror/logcopy/batch.go add",                              // Writer.Wait waits
		"internal/disk/diskguard/diskguard.go Call",                         // waits itself, unless the disk hangs
		"internal/disk/diskguard/diskguard.go Release",                      // waits itself, unless the disk hangs
		"internal/disk/diskguard/diskguard.go Try",                          // Guard.Wait waits
		"internal/base/logwriter/logwriter.go Write",                        // waits itself, unless the log hangs
		"internal/multidb/siblings/watch.go Watch",                          // watcher.Close waits
		"internal/server/process/running/state_dir_watch.go watchStateDir",  // stateDirWatch.Close waits
		"internal/inspect/usage/scan.go Scan",                               // waits itself
		"internal/mirror/verify/accept_blob.go acceptInArchives",            // waits itself
		"internal/mirror/verify/archive.go listArchives",                    // waits itself
		"monitor/monitor.go newMonitor",                                     // Monitor.Close waits
		"internal/zeo/loadgen/drive_linux.go drive",                         // waits itself
		"internal/zeo/loadgen/drive_other.go drive",                         // waits itself
		"internal/zeo/loadgen/conn.go connect",                              // waits itself
		"internal/zeo/loadgen/idle.go Listen",                               // Idle.Close waits
		"zeoclient/conn.go terminateLocked",                                 // conn.close waits
		"zeoclient/conn.go spawn",                                           // conn.close waits
		"zeoclient/load.go watchLoads",                                      // conn.close waits
		"zeoclient/dial.go connectAs",                                       // conn.close waits
		"zeoclient/storage.go Open",                                         // Storage.Close waits
		"zeoserver/conn.go serve",                                           // waits itself
		"zeoserver/conn.go spawn",                                           // conn.serve waits
		"zeoserver/conn.go add",                                             // conn.serve waits
		"zeoserver/load.go loadConcurrently",                                // conn.serve waits
		"zeoserver/pack.go packInBackground",                                // Server.Close waits
		"zeoserver/reader.go handOver",                                      // conn.serve waits
		"zeoserver/server.go admit",                                         // Server.Close waits
		"zeoserver/load.go Loaded",                                          // conn.serve waits
		"zeoserver/server.go Shutdown",                                      // waits itself
		"zeoserver/gateways_receipts.go AwaitReceipts",                      // waits itself
		"zeoserver/publish.go scheduleFlushLocked",                          // Server.Close waits
		"filestorage/internal/blobstore/bulk.go acquire",                    // Close waits
		"filestorage/internal/blobstore/concurrent.go run",                  // waits itself
		"filestorage/internal/blobstore/deferred.go syncDeferred",           // waits itself
		"internal/mirror/logcopy/replace_blobs.go ReplaceBlobs",             // waits itself
		"filestorage/internal/blobstore/files.go Add",                       // Flush waits
		"filestorage/internal/blobstore/sums.go sumAndSync",                 // waits itself
		"filestorage/blob_sums.go refreshCount",                             // Storage.Close waits
		"filestorage/blob_sums.go recountIfDue",                             // waits itself
		"filestorage/blob_pack.go startSweep",                               // Storage.Close waits
		"filestorage/internal/blobstore/stage.go copyToTemp",                // Storage.Close waits
		"filestorage/internal/indexsaver/saver.go update",                   // Storage.Close waits
		"filestorage/bytes_append.go startRound",                            // AppendBytes waits
		"filestorage/bytes_append.go syncWithJournal",                       // waits itself
		"filestorage/bytes_read.go ReadBytes",                               // waits itself
		"filestorage/internal/logfile/tentative.go Read",                    // waits itself
		"filestorage/internal/blobstore/adopt.go AdoptEqual",                // waits itself
		"filestorage/vote_repair.go awaitRepair",                            // Storage.Close waits
		"filestorage/tidcheck.go startOrderCheck",                           // Storage.Close waits
		"filestorage/pack_trace.go runTracers",                              // waits itself
		"filestorage/internal/commitqueue/deferred.go deferLocked",          // Storage.Close waits
		"filestorage/internal/logfile/replacement.go NewReplacement",        // Close waits; Pack always calls it
		"filestorage/internal/logfile/replacement.go run",                   // waits itself
		"filestorage/internal/logfile/file.go Unpin",                        // Log.Close waits

		"internal/testkit/filefixture/user_linux.go AsUserOf", // waits itself
	}
}

// bareStarters lists the functions that use a go statement instead of a WaitGroup. Their goroutines
// make calls that may hang and are then abandoned: calls to a storage under test, disk queries and
// external programs.
func bareStarters() []string {
	return []string{
		"cmd/zeoraid/confirm.go confirm",                  // it reads from the terminal
		"archive/archiver.go Run",                         // waits itself, unless a disk hangs
		"internal/mirror/verify/archive.go archivePolicy", // deadline.Call waits, unless the archive hangs
		"monitor/program.go await",
		"monitor/disk.go query",
		"storagetest/suite_lifecycle.go closeRules",
		"storagetest/suite_concurrency.go voteLater",
		"storagetest/bounded.go await",
	}
}

func TestGoroutinesHaveOwners(t *testing.T) {
	t.Parallel()
	known := slices.Concat(starters(), bareStarters())
	seen := make(map[string]bool)
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		free := strings.HasPrefix(s.pkg, "examples/") || strings.HasSuffix(s.pkg, "test") || s.pkg == "internal/testkit/testutil" || strings.HasPrefix(s.pkg, "internal/testkit/disktest/")
		s.functions(func(f *ast.FuncDecl) {
			where := s.name + " " + f.Name.Name
			ast.Inspect(f, func(n ast.Node) bool {
				var starts bool
				switch n := n.(type) {
				case *ast.GoStmt:
					starts = true
				case *ast.CallExpr:
					sel, ok := n.Fun.(*ast.SelectorExpr)
					starts = ok && sel.Sel.Name == "Go" && !free
				}
				if starts && !slices.Contains(known, where) {
					t.Errorf("%s: %s starts a goroutine and is not on the list", s.at(n), f.Name.Name)
				}
				seen[where] = seen[where] || starts
				return true
			})
		})
	}
	for _, where := range known {
		if !seen[where] {
			t.Errorf("%s is on the list and starts no goroutine", where)
		}
	}
}
