#!/bin/bash -e
start_cluster; start_mount a; start_mount b
python3 -c 'if True:
          import os, pathlib, time
          for round in range(5):
            a, b = pathlib.Path(f"a/{round}"), pathlib.Path(f"b/{round}")
            for dir in "queue/one", "queue/two", "running": (a / dir).mkdir(parents=True)
            (a / "queue/two/out").write_text("old"); (a / "queue/two/tmp").write_text("new"); time.sleep(1.1)
            kept = os.open(b / "queue/two", os.O_RDONLY); (b / "queue/one").stat()
            for job in "one", "two": (a / "queue" / job).rename(a / "running" / job)
            time.sleep(1.1)
            for name in ["out", "tmp"] * 3: os.close(os.open(name, os.O_RDONLY, dir_fd=kept))
            # The thread finds one moved directory without using it, so the next one gets a stand-in.
            os.close(os.open(b / "running/one", os.O_PATH))
            (b / "running/two/tmp").rename(b / "running/two/out")
            assert not (b / "running/two/tmp").exists(), round
            (b / "running/two/tmp").write_text("half")
            assert (a / "running/two/out").read_text() == "new", round'
