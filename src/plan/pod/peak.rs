//! What a pod's containers take together at the largest moment of its life.

/// Something that containers take, such as memory.
pub trait Amount: Default + Clone {
    /// Both together.
    fn add(&mut self, more: &Self);
    /// Like [`Self::add`], but a list of resources gains no new names.
    fn add_matching(&mut self, more: &Self) {
        self.add(more);
    }
    /// At least this.
    fn raise_to(&mut self, least: &Self);
}

impl Amount for u64 {
    fn add(&mut self, more: &Self) {
        *self = self.saturating_add(*more);
    }

    fn raise_to(&mut self, least: &Self) {
        *self = (*self).max(*least);
    }
}

/// What an init container takes, and whether it runs on as a sidecar.
pub struct InitAmount<T> {
    /// What it takes.
    pub own: T,
    /// Whether it runs beside all that start after it.
    pub stays: bool,
}

/// All main containers and sidecars, or an init container beside the sidecars that started before it: whichever is more.
pub fn peak<T: Amount>(main: impl IntoIterator<Item = T>, init: impl IntoIterator<Item = InitAmount<T>>) -> T {
    let (mut sidecars, mut most) = (T::default(), T::default());
    for InitAmount { own, stays } in init {
        // `most` already covers the sidecars for the resources that this container does not name.
        let mut beside = own.clone();
        beside.add_matching(&sidecars);
        most.raise_to(&beside);
        if stays {
            sidecars.add(&own);
        }
    }
    main.into_iter().for_each(|own| sidecars.add(&own));
    most.raise_to(&sidecars);
    most
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_containers_run_one_by_one_and_sidecars_stay() {
        let init = |own: u64, stays: bool| InitAmount { own, stays };
        assert_eq!(peak([20, 0], [init(10, true), init(100, false)]), 110);
        assert_eq!(peak([200], [init(10, true), init(100, false)]), 210);
        assert_eq!(peak([1, 2], [init(2, false), init(1, false)]), 3);
    }
}
