//! Finds the parts of the state that a plan has actions for. The next plans check them again, until nothing is left to
//! do.

use proto::v1::{ChangeDesiredRequest, PlaceRequest};

use super::View;
use super::action::{Action, ObjectKind};
use super::desired::IMAGES_PER_MESSAGE_MAX;
use crate::image::Image;
use crate::state::Touched;

pub(super) fn by(actions: &[Action], view: &View<'_>) -> Touched {
    let mut unsettled = Touched::default();
    for action in actions {
        add(action, view, &mut unsettled);
    }
    unsettled
}

fn add(action: &Action, view: &View<'_>, unsettled: &mut Touched) {
    let (images, repositories) = (&view.state.images, &view.state.repositories);
    let repository_of = |image: &Image| image.repository().to_string();
    match action {
        Action::CreateRepository { repository, .. } => _ = unsettled.repositories.insert(repository.clone()),
        Action::CreateImage { source_image, .. } => {
            let image = Image::parse(source_image).ok();
            unsettled.repositories.extend(image.as_ref().map(repository_of));
        }
        Action::AdoptImage { name, .. }
        | Action::ImageStatus { name, .. }
        | Action::DeleteImage { name, .. }
        | Action::ForceUpdate { name, .. }
        | Action::RemoveFinalizers {
            object: ObjectKind::CachedImage,
            name,
            ..
        } => unsettled
            .repositories
            .extend(images.image_of(name).as_ref().map(repository_of)),
        Action::RepositoryStatus { name, .. }
        | Action::Update { name, .. }
        | Action::RemoveFinalizers {
            object: ObjectKind::Repository,
            name,
            ..
        } => unsettled
            .repositories
            .extend(repositories.get(name).map(|object| object.spec.name.clone())),
        Action::ChangeDesired(request) => desired(request, view, unsettled),
        Action::SetNodeAccess(request) => node_access(request, view, unsettled),
        Action::Grant { key, .. } | Action::Revoke { key } => _ = unsettled.grants.insert(key.clone()),
        // Every plan covers these pods anyway, and recording the list of grants touches all parts.
        Action::ListGrants { .. }
        | Action::Untaint { .. }
        | Action::Restore(_)
        | Action::FallBack(_)
        | Action::ReleasePod { .. }
        | Action::PullOwnImage(_)
        | Action::Prefetch(_)
        | Action::WriteEvent { .. } => {}
    }
}

/// Adds the repositories that a change of the desired images affects. Adds all touched repositories for a complete
/// list, because changes may arrive while it is sent, and for a full message, which may omit some changes.
fn desired(request: &ChangeDesiredRequest, view: &View<'_>, unsettled: &mut Touched) {
    let is_part = request.put.len().max(request.drop.len()) >= IMAGES_PER_MESSAGE_MAX;
    if request.replace || is_part {
        unsettled.repositories.clone_from(&view.touched.repositories);
        return;
    }
    let put = request.put.iter().map(|image| &image.reference);
    let images = put
        .chain(&request.drop)
        .filter_map(|reference| Image::parse(reference).ok());
    unsettled
        .repositories
        .extend(images.map(|image| image.repository().to_string()));
}

fn node_access(request: &PlaceRequest, view: &View<'_>, unsettled: &mut Touched) {
    if request.replace {
        unsettled.nodes.clone_from(&view.touched.nodes);
        return;
    }
    let nodes = request.placements.iter().map(|placement| placement.node.clone());
    unsettled.nodes.extend(nodes);
}
