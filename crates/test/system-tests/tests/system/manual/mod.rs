//! The manual agrees with the product.

mod procedures;
mod reference;
