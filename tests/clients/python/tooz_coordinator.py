"""What services do with tooz, which finds its members and locks by the JSON gateway.

Over TLS; it cannot log in. tests/black_box/applications/clients.rs gives the arguments. Every operation is
asserted; the last line says that all of it was done.
"""

import sys

from tooz import coordination

url = f"etcd3+https://127.0.0.1:{sys.argv[1]}?ca_cert={sys.argv[3]}"
one, two = [coordination.get_coordinator(url, member, timeout=20) for member in (b"one", b"two")]
one.start(start_heart=True)
two.start(start_heart=True)

one.create_group(b"workers").get()
one.join_group(b"workers", capabilities=b"fast").get()
two.join_group(b"workers").get()
assert set(one.get_members(b"workers").get()) == {b"one", b"two"}
assert two.get_member_capabilities(b"workers", b"one").get() == b"fast"

joined, left = [], []
one.watch_join_group(b"workers", joined.append)
one.watch_leave_group(b"workers", left.append)
one.run_watchers()
two.leave_group(b"workers").get()
one.run_watchers()
assert [event.member_id for event in left] == [b"two"], (joined, left)

lock, other = one.get_lock(b"job"), two.get_lock(b"job")
assert lock.acquire() and not other.acquire(blocking=False)
assert lock.release() and other.acquire(blocking=False) and other.release()

one.leave_group(b"workers").get()
one.delete_group(b"workers").get()
one.stop()
two.stop()
print("tooz: all done")
