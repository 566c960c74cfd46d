//! Finds a cluster's keys directory if the operator has not named one.
//!
//! For an inventory in the folder `DIR`, the keys are either *inside*, in `DIR/keys/CLUSTER`, or
//! *above*, in `DIR/../keys/CLUSTER`. Every command looks in both places. A new cluster gets its
//! keys above, which suits the usual layout `PROJECT/inventory/FILE`, except in these cases:
//!
//! * The inventory is a file in the current directory, which is then the user's project. That does
//!   not apply to the folders of inventories: `inventory`, `inventory/NAME` and `inventories/NAME`.
//! * `DIR` is the home directory.
//! * `DIR` is directly under `/`, and `/keys` does not exist.
//! * `DIR` is writable, but the keys cannot be created above.

use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::pki::keyfiles::BUNDLE;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rustix::fs::{Access, access};
use std::fs;
use std::path::{Path, PathBuf};

/// The two places in which a cluster's keys may be.
#[derive(Debug)]
pub struct Places {
    folder: PathBuf,
    pub inside: PathBuf,
    pub above: PathBuf,
    /// Whether the inventory is a file in the current directory.
    is_file_here: bool,
}

impl Places {
    /// Returns the places for an inventory, given by its canonical path.
    pub fn of(inventory: &Path, cluster: &str) -> Places {
        let parent = |path: &Path| path.parent().unwrap_or(path).to_owned();
        let folder = if inventory.is_dir() { inventory.to_owned() } else { parent(inventory) };
        let is_here = fs::canonicalize(".").is_ok_and(|current| current == folder);
        Places {
            inside: folder.join("keys").join(cluster),
            above: parent(&folder).join("keys").join(cluster),
            is_file_here: is_here && folder != inventory,
            folder,
        }
    }

    /// Returns the place that has the cluster's keys, or in which they are to be created.
    ///
    /// # Errors
    /// `bad_settings` if both places have keys.
    pub fn choose(&self) -> Result<&Path, Failure> {
        let home = environment::path("HOME").and_then(|home| fs::canonicalize(home).ok());
        let is_writable = |path: &Path| access(path, Access::WRITE_OK | Access::EXEC_OK).is_ok();
        self.choose_with(home.as_deref(), is_writable)
    }

    fn choose_with(
        &self,
        home: Option<&Path>,
        is_writable: impl Fn(&Path) -> bool,
    ) -> Result<&Path, Failure> {
        let Places { folder, inside, above, .. } = self;
        // One place may be a symbolic link to the other.
        let bundle_in = |place: &Path| fs::canonicalize(place.join(BUNDLE)).ok();
        match (bundle_in(inside), bundle_in(above)) {
            (Some(one), Some(other)) if one != other => return Err(self.ambiguous()),
            (_, Some(_)) => return Ok(above),
            (Some(_), None) => return Ok(inside),
            (None, None) => {}
        }
        // Without a bundle, a directory may have the user's own CA keys, or belong to a deployment
        // that was interrupted.
        if is_writable(above) {
            return Ok(above);
        }
        if inside.exists() {
            return Ok(inside);
        }

        let all_above = above.parent().unwrap_or(above);
        let is_at_root = folder.parent().is_some_and(|parent| parent.parent().is_none());
        let may_be_above = home != Some(folder) && (!is_at_root || all_above.exists());
        // The keys may also exist in a directory that this user cannot read.
        if above.try_exists().unwrap_or(may_be_above) {
            return Ok(above);
        }
        let is_environment =
            |parent: &Path| parent.ends_with("inventory") || parent.ends_with("inventories");
        let is_for_inventories =
            folder.ends_with("inventory") || folder.parent().is_some_and(is_environment);
        let is_project = self.is_file_here && !is_for_inventories;
        let can_create = above.ancestors().find(|path| path.exists()).is_some_and(&is_writable);
        let prefers_inside = is_writable(folder) && (is_project || !can_create);
        Ok(if may_be_above && !prefers_inside { above } else { inside })
    }

    fn ambiguous(&self) -> Failure {
        let (inside, above) = (self.inside.display(), self.above.display());
        Failure::new(
            Code::BadSettings,
            format!("both {inside} and {above} have keys for a cluster of this name"),
            "choose one with --keys-dir, or move the other one away",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the places for a file in the new folder `name`.
    fn places(root: &Path, name: &str, is_file_here: bool) -> Places {
        fs::create_dir_all(root.join(name)).unwrap();
        Places { is_file_here, ..Places::of(&root.join(name).join("c.yaml"), "c") }
    }

    fn create_keys(place: &Path) {
        fs::create_dir_all(place).unwrap();
        fs::write(place.join(BUNDLE), "").unwrap();
    }

    #[test]
    fn new_keys_stay_within_the_project_or_the_home_directory() {
        let root = tempfile::tempdir().unwrap();
        let home = root.path().join("home");
        for (name, is_file_here, expected) in [
            ("inventory", false, "keys/c"),
            ("inventory", true, "keys/c"),
            ("inventories/prod", true, "inventories/keys/c"),
            ("project", false, "keys/c"),
            ("project", true, "project/keys/c"),
            ("home", false, "home/keys/c"),
        ] {
            let places = places(root.path(), name, is_file_here);
            let chosen = places.choose_with(Some(&home), Path::exists).unwrap();
            assert_eq!(chosen, root.path().join(expected), "{name}, {is_file_here}");
        }
        if !Path::new("/keys").exists() {
            let places = Places::of(Path::new("/tmp/c.yaml"), "c");
            assert_eq!(places.choose_with(None, Path::exists).unwrap(), Path::new("/tmp/keys/c"));
        }
    }

    #[test]
    fn existing_keys_are_found_from_anywhere_although_they_are_read_only() {
        for case in 0..16 {
            let [is_inside, is_file_here, is_home, is_writable] =
                [1, 2, 4, 8].map(|bit| case & bit != 0);
            let root = tempfile::tempdir().unwrap();
            let places = places(root.path(), "project", is_file_here);
            let home = is_home.then_some(places.folder.as_path());
            let (used, other) = match is_inside {
                true => (&places.inside, &places.above),
                false => (&places.above, &places.inside),
            };
            let choose = || places.choose_with(home, |path| is_writable && path.exists());

            create_keys(used);
            assert_eq!(choose().unwrap(), used, "{case}");
            fs::create_dir_all(other).unwrap();
            assert_eq!(choose().unwrap(), used, "{case}: an empty directory has no keys");
            create_keys(other);
            assert!(choose().unwrap_err().message.starts_with("both "), "{case}");
            fs::remove_dir_all(other).unwrap();
            std::os::unix::fs::symlink(used, other).unwrap();
            assert!(choose().is_ok(), "{case}: a link is not a second directory");
        }
    }
}
