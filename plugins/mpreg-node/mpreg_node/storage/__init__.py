"""Durable storage: how a change in a pure machine becomes bytes on the disk, and comes back after a crash.

A **journal** is a named, ordered sequence of opaque records. A node has one for itself, one for each consensus engine,
and one for each store of a feature. A **checkpoint** is a record that replaces all records before it.

The write path has two pure layers, which the simulator runs too, and two in this folder that do I/O:

1. `features/shared/journaled_store.py` (pure, optional) turns the keys that a step changed into one record. It also
   does the **compaction**: when the journal has grown enough, it writes a checkpoint of all keys. Engines skip this
   layer, and make their own records and checkpoints.
2. `kernel/journal.py` (pure) numbers the records, returns each to the driver as a `WriteRecord`, and holds the
   callbacks that wait until a record is durable.
3. `group_commit` owns the data directory. It writes all pending records of a journal with one sync (**group commit**),
   on one of the `threads`. It retries on a full disk, and bounds what is pending.
4. `wal` is the **write-ahead log** of one journal: a folder of **segment** files with checksummed records. A checkpoint
   begins a new segment, and the older ones are deleted. Its `watermark` says how far it was synced.

After the sync, the driver calls the node's `on_persisted`, which runs the waiting callbacks. Only then does a reply or
a vote leave the node.

Recovery runs the other way. `owner` refuses an identity that would hide stored data.
`JournalWriter.load` reads each log and cuts off a torn tail. `formats` then migrates a
directory of an earlier format. The records reach the node in `NodeSettings.records`, and their owner replays them.
A record that its owner cannot decode stops the start. A log that has lost acknowledged records stops a node that has no
peers. Any other node gets it in `NodeSettings.losses`, and `kernel/witness.py` takes over.
"""
