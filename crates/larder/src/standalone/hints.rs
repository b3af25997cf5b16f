// SPDX-License-Identifier: Apache-2.0
//! What to write instead of the usual mount options of s3fs, rclone and Mountpoint.

/// The options that keep programs from writing. Ignoring one would make the mount writable.
const READ_ONLY: [&str; 2] = ["readonly", "read_only"];

/// Returns whether `name` is another program's word for `ro`.
pub(super) fn means_read_only(name: &str) -> bool {
    READ_ONLY.contains(&normalized(name).as_str())
}

/// Returns the advice for an option that another program has.
pub(super) fn hint_for(name: &str) -> Option<&'static str> {
    Some(match normalized(name).as_str() {
        _ if means_read_only(name) => "write ro",
        "allow_other" | "allow_root" => "write allow_other",
        "umask" | "mp_umask" | "file_mode" | "dir_mode" | "file_perms" | "dir_perms" => {
            "Larder stores each file's mode, so use uid, gid and chmod"
        }
        "url" | "endpoint_url" | "s3_endpoint" => "did you mean 'endpoint'?",
        "s3_region" => "did you mean 'region'?",
        "prefix" => "add the prefix to the URI, as in s3://bucket/prefix",
        "public_bucket" | "no_sign_request" => "write anonymous",
        "passwd_file" => "write credentials_file=FILE, in the format of ~/.aws/credentials",
        "use_cache" | "cache_dir" => "write cache=DIR",
        "cache_size" | "max_cache_size" | "vfs_cache_max_size" => "write cache=SIZE",
        "stat_cache_expire" | "dir_cache_time" | "attr_timeout" | "metadata_ttl" => {
            "write freshness=TIME"
        }
        "vfs_write_back" | "writeback" => "write write_back",
        "iam_role" | "ecs" | "env_auth" | "s3_env_auth" => {
            "leave it out: Larder finds the credentials of the machine's role by itself"
        }
        "use_path_request_style" | "force_path_style" => {
            "leave it out: Larder uses the path style wherever an endpoint is given"
        }
        "allow_delete" | "allow_overwrite" | "vfs_cache_mode" | "incremental_upload" => {
            "leave it out: without ro, programs may change and remove files"
        }
        "nonempty" | "allow_non_empty" => "Larder hides no files, so choose an empty directory",
        "daemon" => "leave it out: the server runs in the background",
        "dbglevel" | "log_level" | "debug" => "write log=LEVEL",
        _ => return None,
    })
}

/// rclone and Mountpoint spell their options with dashes.
fn normalized(name: &str) -> String {
    name.trim_start_matches('-').replace('-', "_")
}
