// Package histories contains only tests. They subject a mirror to random operations and faults, or
// kill its process, and then compare it with a model or with the results that its clients received.
//
//	memory_*    TestPropertyHistories: commits, crashes, broken connections, recoveries and
//	            reconfigurations, over in-memory backends
//	mixed_*     TestPropertyMixed: the same over files and servers, with packs, undo, blobs,
//	            other roles, and disks that lose unsynced data
//	site_*      TestPropertySites: changes while the mirror is down, such as storages that are
//	            emptied, swapped, rolled back, or written and packed by other programs
//	packs_*     TestPropertyPacks: packs that fail or are interrupted by a crash
//	databases_* TestPropertyDatabases: packs of two or three databases that refer to each other
//	pipeline_*  TestPipelineHistories: concurrent committers, over disks with fsync latency
//	prepared_*  TestPreparedHistories: two-phase commits to two mirrors, during maintenance
//	rot_*       TestPropertyRot: flipped bits, lost blocks and read errors on one file backend at a time
//	protection_* TestPropertyProtection and TestPropertyProtectionInACluster: files that operators copy,
//	            link, replace and convert; sums must return, no repair may destroy data, and a healthy
//	            backup must restore what clients read
//	changes_*   reconfigurations, with crashes and a failing membership store, and each once online
//	            and once by a restart
//	deaths_*    a simulated crash at each call to a storage
//	kill_*      processes that are killed while they commit or pack
//	link_*      an asynchronous replica behind a slow, lossy link
//
// The kills and the slow scenarios need the build tag long. By default, each test plays a fixed sample
// of at most a hundred seeds, and a smaller one without that tag. RAIDSTORAGE_HISTORIES,
// RAIDSTORAGE_PACK_HISTORIES, RAIDSTORAGE_PIPELINES and RAIDSTORAGE_KILLS lengthen the runs, as in
// .ci/run. A failing history prints the setting that replays it:
//
//	RAIDSTORAGE_SEED=4705 go test -run TestPropertySites ./tests/histories
package histories
