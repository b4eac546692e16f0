"""Nexmark's events. Both are keyed by the auction's id, and times are milliseconds since 1970."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass
class Bid:
    auction: int
    bidder: int
    price: int
    channel: str
    url: str
    date_time: int
    extra: str


@dataclass
class Auction:
    id: int
    item_name: str
    description: str
    initial_bid: int
    reserve: int
    date_time: int
    expires: int
    seller: int
    category: int
