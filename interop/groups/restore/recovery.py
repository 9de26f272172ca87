"""The archive, `history`, `undelete`, `export` and `import` on real processes (docs/backup.md, recovery.md, undelete.md and export.md)."""

import argparse
from pathlib import Path

from groups.restore import recovery_archive, recovery_export, recovery_losses, recovery_namespace, recovery_page, recovery_partial, recovery_undelete
from groups.restore.recovery_tools import Tools, seaweedfs
from harness import install
from harness.report import Report


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    tools = Tools(options.server, options.ctl, options.utl, work)
    etcd = install.etcd37()
    report.test(recovery_undelete.check_history, tools, "quorate", options.server)
    report.test(recovery_undelete.check_history, tools, "etcd-3.7", etcd)
    report.test(recovery_undelete.check_history, tools, "etcd-of-debian", Path(install.etcd()))
    report.test(recovery_undelete.check_users, tools)
    for name, program in (("quorate", options.server), ("etcd-3.7", etcd), ("etcd-of-debian", Path(install.etcd()))):
        report.test(recovery_partial.check_parts, tools, name, program)
        report.test(recovery_export.check_export_move, tools, name, program)
    report.test(recovery_export.check_export_sources, tools)
    report.test(recovery_export.check_export_refusals, tools)
    report.test(recovery_export.check_export_users, tools)
    report.test(recovery_export.check_export_limits, tools)
    report.test(recovery_export.check_export_memory, tools)
    report.test(recovery_partial.check_long_history, tools, "etcd-of-debian", Path(install.etcd()))
    report.test(recovery_partial.check_no_space, tools)
    report.test(recovery_partial.check_gaps, tools)
    report.test(recovery_partial.check_late_snapshot, tools)
    report.test(recovery_partial.check_second_client, tools)
    report.test(recovery_page.check_encrypted_snapshot, tools)
    report.test(recovery_page.check_page, options, work)
    report.test(recovery_archive.check_points, tools)
    report.test(recovery_archive.check_stop, tools)
    report.test(recovery_archive.check_idle_leader, tools)
    report.test(recovery_archive.check_own_directories, tools)
    report.test(recovery_archive.check_beside_etcd, tools, etcd)
    report.test(recovery_archive.check_loss, tools, "directory", str(work / "archive"))
    report.test(recovery_losses.check_unmounted, tools)
    report.test(recovery_losses.check_full, tools)
    report.test(recovery_losses.check_lost_objects, tools)
    report.test(recovery_losses.check_emptied, tools)
    report.test(recovery_losses.check_dropped, tools)
    report.test(recovery_losses.check_restart, tools)
    report.test(recovery_losses.check_traces, tools)
    report.test(recovery_losses.check_drill, tools)
    report.test(recovery_losses.check_desired_restores, tools)
    report.test(recovery_losses.check_forced_retention, tools)
    report.test(recovery_losses.check_clock_ahead, tools)
    report.test(recovery_losses.check_rotation, tools)
    report.test(recovery_losses.check_encryption, tools)
    report.test(recovery_losses.check_habits, tools)
    report.test(recovery_losses.check_policies, tools)
    report.test(recovery_losses.check_web_identity, tools)
    report.test(recovery_losses.check_secrecy, tools)
    report.test(recovery_losses.check_requests, tools)
    if report.wants("s3"):
        with seaweedfs(work) as bucket:
            recovery_archive.check_loss(report, tools, "s3", bucket.place("lost"))
            recovery_archive.check_s3(report, tools, bucket)
            recovery_losses.check_proxy(report, tools, bucket, bucket.place("lost"))
    report.test(recovery_undelete.check_kubernetes, tools)
    for name in ("plain", "encrypted"):
        report.test(recovery_namespace.check_namespace, tools, name)
