//! Runs simulated networks through scripted and seeded histories.

mod churn;
mod histories;
mod homes;
mod offices;
mod pins;
mod scenarios;
mod small;
mod steps;
