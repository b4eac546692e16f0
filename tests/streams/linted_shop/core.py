import flowlog as fl

from . import models, parts

app = fl.App("shop")
orders = app.topic("orders", value=models.Order, ts="at")
customers = app.table(app.topic("customers", value=models.Customer))
accounts = app.aggregate("accounts", state=models.Spent)
new_spent, new_paid, new_prices = models.Spent, models.Paid, parts.Prices
rec, total = fl.rec, fl.sum
